package main

import (
	"bytes"
	"errors"
	"fmt"
	"html"
	"io"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"
)

// benchChart draws the table that speed or fleet has printed, so that a chart needs no new run.
func benchChart(args []string) {
	if len(args) > 0 {
		check(errors.New("chart has no flags: it reads standard input, and writes an SVG to standard output"))
	}
	text := string(must(io.ReadAll(os.Stdin)))
	if rows := parseRatios(text); len(rows) > 0 {
		must(os.Stdout.Write(drawRatios(rows)))
	} else if curves := parseCurves(text); len(curves[0].points) > 0 {
		must(os.Stdout.Write(drawCurves(curves)))
	} else {
		check(errors.New("found no table to draw; pass the output of speed or fleet on standard input"))
	}
}

// ratioRow holds fencelock's rate divided by those of the others, for one workload.
type ratioRow struct {
	name                   string
	etcd, zooKeeper, redis float64
}

// parseRatios finds the charted workloads in the output of speed.
func parseRatios(text string) (rows []ratioRow) {
	for _, w := range workloads() {
		row := regexp.MustCompile(`\| ` + regexp.QuoteMeta(w.name) + ` \| [\d,]+/s` + strings.Repeat(` \| ([\d.]+) \(.*?\)`, 3))
		if m := row.FindStringSubmatch(text); m != nil && w.charted {
			rows = append(rows, ratioRow{w.name, parseNumber(m[1]), parseNumber(m[2]), parseNumber(m[3])})
		}
	}
	return rows
}

func parseNumber(text string) float64 {
	return must(strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64))
}

// drawRatios draws a bar for each replicated service, on a logarithmic axis around 1. Redis
// does other work, and gets a column of figures.
func drawRatios(rows []ratioRow) []byte {
	const top, rowHeight, barHeight, one, perDoubling, redisAt = 84.0, 44.0, 15.0, 345.0, 70.0, 668.0
	x := func(ratio float64) float64 { return one + perDoubling*math.Log2(min(max(ratio, 0.4), 8)) }
	bottom := top + rowHeight*float64(len(rows))
	var c canvas
	c.text("title start", 16, 28, "fencelock's rate, divided by that of")
	c.text("title start etcd", 310, 28, "etcd's Mutex")
	c.text("title start zookeeper", 435, 28, "ZooKeeper")
	c.text("faint end", one-10, top-14, "← fencelock is slower")
	c.text("faint start", one+10, top-14, "fencelock is faster →")
	c.text("title", redisAt, 28, "Redis")
	c.text("faint", redisAt, 48, "a single node,")
	c.text("faint", redisAt, 64, "not replicated")
	c.line("grid", redisAt-60, 12, redisAt-60, bottom+20)
	for _, tick := range []float64{0.5, 1, 2, 4, 8} {
		c.line("axis", x(tick), bottom-4, x(tick), bottom+2)
		c.text("faint", x(tick), bottom+18, fmt.Sprintf("%g×", tick))
	}
	bar := func(class string, y, ratio float64) {
		fmt.Fprintf(&c, `<rect class="%s" x="%.1f" y="%.1f" width="%.1f" height="%.0f"/>`,
			class, min(one, x(ratio)), y, math.Abs(x(ratio)-one), barHeight-1)
		if ratio < 1 {
			c.text(class+" end", x(ratio)-5, y+12, short(ratio))
		} else {
			c.text(class+" start", x(ratio)+5, y+12, short(ratio))
		}
	}
	for i, r := range rows {
		y := top + rowHeight*float64(i)
		c.text("start", 16, y+barHeight+4, r.name)
		bar("etcd", y, r.etcd)
		bar("zookeeper", y+barHeight, r.zooKeeper)
		c.text("faint", redisAt, y+barHeight+4, short(r.redis))
	}
	c.line("axis", x(0.5), bottom-4, x(8), bottom-4)
	c.line("axis", one, top-24, one, bottom)
	return c.svg(bottom + 32)
}

// curve holds one service's rates, in the order of the number of sessions.
type curve struct {
	name, class string
	points      []point
}

type point struct{ sessions, rate float64 }

// parseCurves finds the rates of fencelock and etcd's Mutex in the output of fleet.
func parseCurves(text string) []curve {
	curves := []curve{{name: "fencelock", class: "fencelock"}, {name: "etcd Mutex", class: "etcd"}}
	for i, c := range curves {
		row := regexp.MustCompile(`\| ([\d,]+) sessions \| ` + c.name + ` \| ([\d,]+)/s`)
		for _, m := range row.FindAllStringSubmatch(text, -1) {
			curves[i].points = append(curves[i].points, point{parseNumber(m[1]), parseNumber(m[2])})
		}
	}
	return curves
}

// drawCurves draws the rates against the number of sessions, on a logarithmic axis. The
// first curve must have a point for each number.
func drawCurves(curves []curve) []byte {
	const left, right, top, bottom = 80.0, 670.0, 66.0, 250.0
	sizes := curves[0].points
	fewest, most := sizes[0].sessions, sizes[len(sizes)-1].sessions
	fastest, highest := 1.0, map[float64]float64{}
	for _, c := range curves {
		for _, p := range c.points {
			fastest = max(fastest, p.rate)
			highest[p.sessions] = max(highest[p.sessions], p.rate)
		}
	}
	x := func(p point) float64 {
		return left + (right-left)*math.Log2(p.sessions/fewest)/max(1, math.Log2(most/fewest))
	}
	y := func(p point) float64 { return bottom - (bottom-top)*p.rate/fastest }

	var c canvas
	c.text("title start", 16, 28, "Pairs of lock and unlock per second")
	c.line("axis", left-40, bottom, right+40, bottom)
	c.text("faint end", left-48, bottom+4, "0")
	for _, p := range sizes {
		c.line("grid", x(p), bottom, x(p), bottom+6)
		c.text("faint", x(p), bottom+22, thousands(int(p.sessions)))
	}
	c.text("faint", (left+right)/2, bottom+42, "busy sessions, each with its own lock")
	for _, service := range curves {
		for j, p := range service.points {
			if j > 0 {
				c.line("curve "+service.class, x(service.points[j-1]), y(service.points[j-1]), x(p), y(p))
			}
			fmt.Fprintf(&c, `<circle class="%s" cx="%.1f" cy="%.1f" r="4"/>`, service.class, x(p), y(p))
			offset := 22.0 // the highest point is labeled above, and the others below
			if p.rate == highest[p.sessions] {
				offset = -12
			}
			c.text(service.class, x(p), y(p)+offset, thousands(int(p.rate)))
			if j < len(service.points)-1 {
				continue
			}
			if p.sessions == most {
				c.text("title "+service.class, x(p), y(p)+offset+math.Copysign(18, offset), service.name)
			} else {
				c.text("title start "+service.class, x(p)+28, y(p)+4, service.name)
				c.text("faint start", x(p)+28, y(p)+21, "not measured further")
			}
		}
	}
	return c.svg(bottom + 56)
}

// canvas collects the elements of a chart. Their classes are those of chartStyle.
type canvas struct{ bytes.Buffer }

const chartStyle = `svg { color: #1f2328; fill: currentColor; font: 13px system-ui, sans-serif; text-anchor: middle; }
.card { fill: #fff; } .faint, .axis { color: #59636e; } .grid { color: #d8dee5; }
.fencelock { color: #17753a; } .etcd { color: #0b5cad; } .zookeeper { color: #9a5700; }
@media (prefers-color-scheme: dark) {
svg { color: #f0f6fc; } .card { fill: #0d1117; } .faint, .axis { color: #a2abb5; } .grid { color: #3d444d; }
.fencelock { color: #56d364; } .etcd { color: #6cb6ff; } .zookeeper { color: #f0b354; }
}
line { stroke: currentColor; } .curve { stroke-width: 2.5; }
.title { font-size: 14px; font-weight: 700; } .start { text-anchor: start; } .end { text-anchor: end; }`

func (c *canvas) text(class string, x, y float64, text string) {
	fmt.Fprintf(c, `<text class="%s" x="%.1f" y="%.1f">%s</text>`+"\n", class, x, y, html.EscapeString(text))
}

func (c *canvas) line(class string, x1, y1, x2, y2 float64) {
	fmt.Fprintf(c, `<line class="%s" x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f"/>`+"\n", class, x1, y1, x2, y2)
}

func (c *canvas) svg(height float64) []byte {
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 730 %.0f">
<style>
%s
</style>
<rect class="card" width="100%%" height="100%%"/>
%s</svg>
`, height, chartStyle, c)
}
