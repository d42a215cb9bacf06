package main

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"html"
	"io"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// publishedCharts is the directory of the charts in the documentation.
const publishedCharts = "../../docs/images"

// benchChart draws charts from the tables that the speed command has printed, so redrawing needs no new measurement.
func benchChart(args []string) {
	flags := flag.NewFlagSet("chart", flag.ExitOnError)
	dir := flags.String("dir", publishedCharts, "write performance.svg and fleet.svg to this `directory`")
	check(flags.Parse(args))
	if flags.NArg() > 0 {
		check(fmt.Errorf("unexpected argument %q, see -help", flags.Arg(0)))
	}

	report := string(must(io.ReadAll(os.Stdin)))
	if *dir == publishedCharts && strings.Contains(report, dividedNote) {
		check(errors.New("this report was made with -divide, so its rows are smaller than their names say; to draw it anyway, set -dir"))
	}
	results := parseResults(report)

	drawn := false
	write := func(file string, draw func([]string, rateResults) []byte, rows ...string) {
		rows = slices.DeleteFunc(rows, func(row string) bool { return results[row]["fencelock"].rate == 0 })
		if len(rows) > 0 {
			path := must(filepath.Abs(filepath.Join(*dir, file)))
			check(os.WriteFile(path, draw(rows, results), 0o644))
			progress("Drew %s.", path)
			drawn = true
		}
	}

	write("performance.svg", drawRatios, "lock and unlock, one caller", "64 locks, one client", "64 clients",
		"one lock among 8, held for 1 ms", "lock, read, write, unlock", "the same with Update")
	write("fleet.svg", drawRates, "64 clients", "1,024 clients", "4,096 clients", "1,024 sessions on 16 clients",
		"4,096 sessions on 16 clients", "64 clients with passwords")
	if !drawn {
		check(errors.New("found no table to draw; pass the output of speed on standard input"))
	}
}

// rateResults holds the parsed rows of the rate tables, by workload and then by service.
type rateResults map[string]map[string]rateResult

type rateResult struct {
	rate    float64
	against float64 // fencelock's rate divided by this one; zero for fencelock itself
	cpu     string  // processor time per lock-unlock pair
}

func parseResults(text string) rateResults {
	line := regexp.MustCompile(`(?m)^\| ([^|]+) \| ([^|]+) \| ([\d,]+)/s \| ([\d.]*)[^|]* \| ([\d,]+ µs) \|`)
	results := rateResults{}
	for _, m := range line.FindAllStringSubmatch(text, -1) {
		if results[m[1]] == nil {
			results[m[1]] = map[string]rateResult{}
		}
		results[m[1]][m[2]] = rateResult{rate: parseNumber(m[3]), against: parseNumber(cmp.Or(m[4], "0")), cpu: m[5]}
	}
	return results
}

func parseNumber(text string) float64 {
	return must(strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64))
}

// charted is a service that has bars in a chart.
type charted struct{ name, class string }

const barHeight = 15.0

// drawRatios draws a bar for each replicated service, on a logarithmic axis around 1. Redis is not replicated, so it gets a
// separate column of figures instead.
func drawRatios(rows []string, results rateResults) []byte {
	const (
		top         = 84.0
		rowHeight   = 59.0
		one         = 365.0 // the x coordinate of the ratio 1
		perDoubling = 66.0
		redisAt     = 678.0
	)
	services := []charted{{"etcd Mutex", "etcd"}, {"tuned Mutex", "tuned"}, {"ZooKeeper", "zookeeper"}}
	x := func(ratio float64) float64 { return one + perDoubling*math.Log2(min(max(ratio, 0.3), 9)) }
	bottom := top + rowHeight*float64(len(rows))

	var c canvas
	c.text("title start", 16, 28, "fencelock's rate, divided by that of")
	c.legend(305, 28, services)
	c.text("faint end", one-10, top-14, "← fencelock is slower")
	c.text("faint start", one+10, top-14, "fencelock is faster →")
	c.text("title", redisAt, 28, "Redis")
	c.text("faint", redisAt, 48, "a single node,")
	c.text("faint", redisAt, 64, "not replicated")
	c.line("grid", redisAt-54, 12, redisAt-54, bottom+20)

	for _, tick := range []float64{0.5, 1, 2, 4, 8} {
		c.line("axis", x(tick), bottom-4, x(tick), bottom+2)
		c.text("faint", x(tick), bottom+18, fmt.Sprintf("%g×", tick))
	}

	for i, row := range rows {
		y := top + rowHeight*float64(i)
		c.text("start", 16, y+barHeight+12, row)
		if ratio := results[row]["Redis"].against; ratio > 0 {
			c.text("faint", redisAt, y+barHeight+12, short(ratio))
		}

		for j, s := range services {
			y, ratio := y+barHeight*float64(j), results[row][s.name].against
			switch {
			case ratio == 0:
				c.text(s.class+" start", one+5, y+12, "not measured")
			case ratio < 1:
				c.bar(s.class, x(ratio), one, y)
				c.text(s.class+" end", x(ratio)-5, y+12, short(ratio))
			default:
				c.bar(s.class, one, x(ratio), y)
				c.text(s.class+" start", x(ratio)+5, y+12, short(ratio))
			}
		}
	}

	c.line("axis", x(0.5), bottom-4, x(8), bottom-4)
	c.line("axis", one, top-24, one, bottom)
	return c.svg(bottom + 32)
}

// drawRates draws the rates of fencelock and both Mutexes, with their processor time in a column beside them.
func drawRates(rows []string, results rateResults) []byte {
	const (
		top         = 84.0
		rowHeight   = 59.0
		left, right = 230.0, 570.0
		cpuAt       = 714.0
	)
	services := []charted{{"fencelock", "fencelock"}, {"etcd Mutex", "etcd"}, {"tuned Mutex", "tuned"}}

	fastest := 1.0
	for _, row := range rows {
		for _, s := range services {
			fastest = max(fastest, results[row][s.name].rate)
		}
	}
	bottom := top + rowHeight*float64(len(rows))

	var c canvas
	c.text("title start", 16, 28, "Pairs of lock and unlock per second")
	c.legend(left, top-18, services)
	c.text("faint end", cpuAt, top-34, "processor time")
	c.text("faint end", cpuAt, top-18, "per pair")

	for i, row := range rows {
		y := top + rowHeight*float64(i)
		c.text("start", 16, y+barHeight+12, row)
		for j, s := range services {
			y, r := y+barHeight*float64(j), results[row][s.name]
			if r.rate == 0 {
				c.text(s.class+" start", left+5, y+12, "not measured")
				continue
			}

			end := left + (right-left)*r.rate/fastest
			c.bar(s.class, left, end, y)
			c.text(s.class+" start", end+5, y+12, thousands(int(r.rate)))
			c.text(s.class+" end", cpuAt, y+12, r.cpu)
		}
	}

	c.line("axis", left, top-6, left, bottom-8)
	return c.svg(bottom + 6)
}

// canvas collects the SVG elements of a chart. Their CSS classes are defined in chartStyle.
type canvas struct{ bytes.Buffer }

const chartStyle = `svg { color: #1f2328; fill: currentColor; font: 13px system-ui, sans-serif; text-anchor: middle; }
.card { fill: #fff; } .faint, .axis { color: #59636e; } .grid { color: #d8dee5; }
.fencelock { color: #17753a; } .etcd { color: #0b5cad; } .tuned { color: #8250df; } .zookeeper { color: #9a5700; }
@media (prefers-color-scheme: dark) {
svg { color: #f0f6fc; } .card { fill: #0d1117; } .faint, .axis { color: #a2abb5; } .grid { color: #3d444d; }
.fencelock { color: #56d364; } .etcd { color: #6cb6ff; } .tuned { color: #d2a8ff; } .zookeeper { color: #f0b354; }
}
line { stroke: currentColor; }
.title { font-size: 14px; font-weight: 700; } .start { text-anchor: start; } .end { text-anchor: end; }`

func (c *canvas) text(class string, x, y float64, text string) {
	fmt.Fprintf(c, `<text class="%s" x="%.1f" y="%.1f">%s</text>`+"\n", class, x, y, html.EscapeString(text))
}

func (c *canvas) line(class string, x1, y1, x2, y2 float64) {
	fmt.Fprintf(c, `<line class="%s" x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f"/>`+"\n", class, x1, y1, x2, y2)
}

func (c *canvas) bar(class string, left, right, y float64) {
	fmt.Fprintf(c, `<rect class="%s" x="%.1f" y="%.1f" width="%.1f" height="%.0f"/>`+"\n", class, left, y, right-left, barHeight-1)
}

// legend writes the names of services side by side, in their colors.
func (c *canvas) legend(x, y float64, services []charted) {
	fmt.Fprintf(c, `<text class="title start" x="%.1f" y="%.1f">`, x, y)
	gap := 0
	for _, s := range services {
		fmt.Fprintf(c, `<tspan class="%s" dx="%d">%s</tspan>`, s.class, gap, html.EscapeString(s.name))
		gap = 14
	}
	fmt.Fprintln(c, "</text>")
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
