// Package output formats results for people: tables that fit the terminal, colors, and text that is safe to print.
package output

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mattn/go-runewidth"
	"golang.org/x/term"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

// Tabular is a result that can be printed as a table.
type Tabular interface {
	// Table writes rows, with a header if there can be several.
	Table(w io.Writer)
}

// Row writes one line of a table. A line with a single cell is plain text.
func Row(w io.Writer, cells ...string) {
	fmt.Fprintln(w, strings.Join(cells, "\t"))
}

const (
	columnGap      = 3 // spaces between columns
	minColumnWidth = 6 // narrower columns are not cut; lines wrap instead
)

// LayOut aligns columns that are separated by tabs. On a terminal it cuts the widest
// columns until the rows fit, and prints headers in bold. Lines without a tab separate
// tables.
func (s Screen) LayOut(text string) string {
	var out strings.Builder
	var table [][]string
	for line := range strings.Lines(text) {
		cells := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(cells) > 1 {
			table = append(table, cells)
			continue
		}
		s.writeTable(&out, table)
		table = nil
		out.WriteString(line)
	}
	s.writeTable(&out, table)
	return out.String()
}

func (s Screen) writeTable(out *strings.Builder, table [][]string) {
	widths := columnWidths(table)
	if s.Width > 0 {
		shrink(widths, s.Width)
	}
	for i, cells := range table {
		line := formatRow(cells, widths)
		if i == 0 && isHeader(cells) {
			line = s.Paint(Bold, line)
		}
		out.WriteString(line + "\n")
	}
}

func columnWidths(table [][]string) []int {
	var widths []int
	for _, cells := range table {
		for i, cell := range cells {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], runewidth.StringWidth(cell))
		}
	}
	return widths
}

// shrink narrows the widest column until all of them fit.
func shrink(widths []int, room int) {
	excess := columnGap*(len(widths)-1) - room
	for _, w := range widths {
		excess += w
	}
	for ; excess > 0; excess-- {
		widest := 0
		for i, w := range widths {
			if w > widths[widest] {
				widest = i
			}
		}
		if widths[widest] <= minColumnWidth {
			return
		}
		widths[widest]--
	}
}

func formatRow(cells []string, widths []int) string {
	var line strings.Builder
	for i, cell := range cells {
		if i > 0 {
			line.WriteString(strings.Repeat(" ", columnGap))
		}
		cell = runewidth.Truncate(cell, widths[i], "…")
		line.WriteString(cell)
		if i < len(cells)-1 {
			line.WriteString(strings.Repeat(" ", widths[i]-runewidth.StringWidth(cell)))
		}
	}
	return strings.TrimRight(line.String(), " ")
}

// isHeader reports whether the cells are column names, which are in capitals.
func isHeader(cells []string) bool {
	return strings.ToUpper(cells[0]) == cells[0] && strings.ToLower(cells[0]) != cells[0]
}

// These colors are supported by terminals since the VT100.
const (
	Bold   = "\x1b[1m"
	Red    = "\x1b[31m"
	Green  = "\x1b[32m"
	Yellow = "\x1b[33m"
	Dim    = "\x1b[2m"
	Plain  = "\x1b[0m"
)

// defaultWidth is used for terminals that do not report their width.
const defaultWidth = 80

// Screen describes the terminal, file or pipe to which text is written.
type Screen struct {
	Width  int // in columns; 0: not a terminal, nothing is cut
	Colors bool
}

// Paint colors a text if the output supports colors.
func (s Screen) Paint(color, text string) string {
	if !s.Colors || text == "" {
		return text
	}
	return color + text + Plain
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Width returns the width of a terminal in columns.
func Width(w io.Writer) int {
	if f, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return defaultWidth
}

// Visible makes a text from other users safe to print on a terminal.
func Visible(s string) string { return diagnose.Visible(s) }

// SafeValue returns a value as it is shown on a terminal: text with a newline at the
// end, anything else quoted, since it could contain control sequences.
func SafeValue(value []byte) string {
	harmless := func(r rune) bool { return unicode.IsPrint(r) || r == '\n' || r == '\t' }
	text := string(value)
	switch {
	case text == "":
		return ""
	case !utf8.Valid(value) || strings.ContainsFunc(text, func(r rune) bool { return !harmless(r) }):
		return strconv.Quote(text) + "\n"
	}
	return strings.TrimSuffix(text, "\n") + "\n"
}

// VisibleOr is like Visible, but returns empty in place of an empty string.
func VisibleOr(s, empty string) string {
	if s == "" {
		return empty
	}
	return Visible(s)
}

// Bytes formats a size in KiB or MiB.
func Bytes(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

// Hex formats the ID of a member or a cluster as etcd does.
func Hex(id uint64) string { return strconv.FormatUint(id, 16) }

// Count returns n and a noun whose plural ends in "s": "1 lock", "2 locks".
func Count[N int | int64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
