package main

import (
	"bytes"
	"fmt"
	"math"
)

// colors are those of the services, in the order of the legend.
var colors = [...]string{"#0b7a75", "#5b8def", "#e09f3e", "#b0b7c3"}

// result holds each service's rates for one workload.
type result struct {
	name  string
	rates [][]float64
}

// draw returns an SVG with each workload's bars, in proportion to the longest one.
func draw(services []service, results []result) []byte {
	const barHeight, barsAt, barLength = 13, 210, 400
	var bars bytes.Buffer
	for i, s := range services {
		drawLegend(&bars, i, s.name)
	}
	y := 28
	for _, r := range results {
		fastest := 0.0
		for _, list := range r.rates {
			fastest = max(fastest, median(list))
		}
		fmt.Fprintf(&bars, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", barsAt-8, y+2*barHeight, r.name)
		for i, list := range r.rates {
			rate := median(list)
			width := rate / fastest * barLength
			fmt.Fprintf(&bars, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s"/>`, barsAt, y, width, barHeight-2, colors[i])
			fmt.Fprintf(&bars, `<text x="%.1f" y="%d">%.0f/s</text>`+"\n", barsAt+width+4, y+barHeight-3, rate)
			y += barHeight
		}
		y += barHeight
	}
	return picture(y, &bars)
}

// curve holds one service's rates, in the order of the number of sessions.
type curve struct {
	name   string
	points []point
}

type point struct {
	sessions int
	rate     float64
}

// drawCurves returns an SVG of the rates against the number of sessions, on a logarithmic
// axis. The first curve must have a point for each number.
func drawCurves(curves []curve) []byte {
	const left, right, top, bottom = 60.0, 630.0, 44.0, 240.0
	sizes := curves[0].points
	fewest, most := float64(sizes[0].sessions), float64(sizes[len(sizes)-1].sessions)
	fastest, highest := 1.0, map[int]float64{}
	for _, c := range curves {
		for _, p := range c.points {
			fastest = max(fastest, p.rate)
			highest[p.sessions] = max(highest[p.sessions], p.rate)
		}
	}
	x := func(p point) float64 {
		return left + (right-left)*math.Log2(float64(p.sessions)/fewest)/max(1, math.Log2(most/fewest))
	}
	y := func(p point) float64 { return bottom - (bottom-top)*p.rate/fastest }

	var body bytes.Buffer
	label := func(x, y float64, color, text string) {
		fmt.Fprintf(&body, `<text x="%.1f" y="%.1f" text-anchor="middle" fill="%s">%s</text>`+"\n", x, y, color, text)
	}
	fmt.Fprintf(&body, `<path d="M%.0f %.0fH%.0f" stroke="#b0b7c3"/>`+"\n", left-20, bottom, right+20)
	label(left-30, bottom+4, "black", "0/s")
	for _, p := range sizes {
		label(x(p), bottom+28, "black", thousands(p.sessions))
	}
	label((left+right)/2, bottom+46, "black", "sessions that lock and unlock, each with its own lock")
	for i, c := range curves {
		drawLegend(&body, i, c.name)
		var line []byte
		for _, p := range c.points {
			line = fmt.Appendf(line, "%.1f,%.1f ", x(p), y(p))
			fmt.Fprintf(&body, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, x(p), y(p), colors[i])
			offset := 16.0 // the highest point is labeled above, and the others below
			if p.rate == highest[p.sessions] {
				offset = -8
			}
			label(x(p), y(p)+offset, colors[i], fmt.Sprintf("%.0f/s", p.rate))
		}
		fmt.Fprintf(&body, `<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`+"\n", line, colors[i])
	}
	return picture(bottom+56, &body)
}

// drawLegend draws the legend's entry for service i.
func drawLegend(body *bytes.Buffer, i int, name string) {
	x := 210 + 110*i
	fmt.Fprintf(body, `<rect x="%d" y="6" width="10" height="10" fill="%s"/><text x="%d" y="15">%s</text>`+"\n", x, colors[i], x+14, name)
}

// picture returns an SVG with the given elements.
func picture(height int, body *bytes.Buffer) []byte {
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 680 %d" font-family="sans-serif" font-size="11">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, height, body)
}
