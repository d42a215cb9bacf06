package app

import (
	"fmt"
	"strings"

	"github.com/mattn/go-runewidth"
)

// barWidth is the width of a progress bar in columns, if the terminal has room for it.
const barWidth = 30

// Progress returns a function that draws a progress bar on standard error, and one that erases it. They do nothing unless
// that is a terminal, and must not be called concurrently.
func (a *App) Progress(label string) (show func(done, total int64), end func()) {
	width := a.Screen(a.Stderr).Width
	if width == 0 {
		return func(int64, int64) {}, func() {}
	}

	shown := -1
	show = func(done, total int64) {
		percent := int(min(done*100/max(total, 1), 100))
		if percent == shown {
			return
		}
		shown = percent

		filled := percent * barWidth / 100
		line := fmt.Sprintf("%s: %3d%% [%s%s]", label, percent, strings.Repeat("=", filled), strings.Repeat(" ", barWidth-filled))
		if runewidth.StringWidth(line) >= width { // a line that wraps cannot be redrawn
			line = fmt.Sprintf("%s: %3d%%", label, percent)
		}
		fmt.Fprint(a.Stderr, "\r"+line)
	}
	return show, func() { fmt.Fprint(a.Stderr, "\r\x1b[K") }
}
