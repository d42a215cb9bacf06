package main

import (
	"bytes"
	"fmt"
)

// result holds each service's rates for one workload.
type result struct {
	name  string
	rates [][]float64
}

// draw returns an SVG with each workload's bars, in proportion to the longest one.
func draw(services []service, results []result) []byte {
	const barHeight, barsAt, barLength = 13, 210, 400
	colors := []string{"#0b7a75", "#5b8def", "#e09f3e", "#b0b7c3"}
	var bars bytes.Buffer
	for i, s := range services {
		x := barsAt + 110*i
		fmt.Fprintf(&bars, `<rect x="%d" y="6" width="10" height="10" fill="%s"/><text x="%d" y="15">%s</text>`+"\n", x, colors[i], x+14, s.name)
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
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 680 %d" font-family="sans-serif" font-size="11">
<rect width="100%%" height="100%%" fill="white"/>
%s</svg>
`, y, &bars)
}
