package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mattn/go-runewidth"
	"golang.org/x/term"
	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/client/diagnose"
)

// printable is a result that can be printed as a table.
type printable interface {
	// table writes rows, with a header if there can be several.
	table(w io.Writer)
}

// print writes a result in the format of the setting "output".
func (a *app) print(format string, v printable) error {
	var err error
	switch format {
	case "json":
		encoder := json.NewEncoder(a.Stdout)
		encoder.SetIndent("", "  ")
		err = encoder.Encode(v)
	case "yaml":
		var text []byte
		if text, err = yaml.Marshal(v); err == nil {
			_, err = a.Stdout.Write(text)
		}
	default:
		var rows strings.Builder
		v.table(&rows)
		_, err = io.WriteString(a.Stdout, a.screen(a.Stdout).layOut(rows.String()))
	}
	if err != nil {
		return fmt.Errorf("write the result: %w", err)
	}
	return nil
}

// printNow writes one of several results: in JSON on a single line, in YAML as a separate
// document.
func (a *app) printNow(format string, v any, line func() string) error {
	switch format {
	case "json":
		text, err := json.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
		return a.write(string(text) + "\n")
	case "yaml":
		text, err := yaml.Marshal(v)
		if err != nil {
			return fmt.Errorf("encode the result: %w", err)
		}
		return a.write("---\n" + string(text))
	}
	return a.write(line() + "\n")
}

// row writes one line of a table. A line with a single cell is plain text.
func row(w io.Writer, cells ...string) {
	fmt.Fprintln(w, strings.Join(cells, "\t"))
}

const (
	columnGap   = 3 // spaces between columns
	leastColumn = 6 // narrower columns are not cut; lines wrap instead
)

// layOut aligns columns that are separated by tabs. On a terminal it cuts the widest
// columns until the rows fit, and prints headers in bold. Lines without a tab separate
// tables.
func (s screen) layOut(text string) string {
	var out strings.Builder
	var table [][]string
	for line := range strings.Lines(text) {
		cells := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(cells) > 1 {
			table = append(table, cells)
			continue
		}
		s.write(&out, table)
		table = nil
		out.WriteString(line)
	}
	s.write(&out, table)
	return out.String()
}

func (s screen) write(out *strings.Builder, table [][]string) {
	widths := widthsOf(table)
	if s.width > 0 {
		shrink(widths, s.width)
	}
	for i, cells := range table {
		line := lineOf(cells, widths)
		if i == 0 && isHeader(cells) {
			line = s.paint(bold, line)
		}
		out.WriteString(line + "\n")
	}
}

func widthsOf(table [][]string) []int {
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
		if widths[widest] <= leastColumn {
			return
		}
		widths[widest]--
	}
}

func lineOf(cells []string, widths []int) string {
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
	bold   = "\x1b[1m"
	red    = "\x1b[31m"
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	dim    = "\x1b[2m"
	plain  = "\x1b[0m"
)

// defaultWidth is used for terminals that do not report their width.
const defaultWidth = 80

// screen describes an output.
type screen struct {
	width   int // in columns; 0: not a terminal, nothing is cut
	colours bool
}

// screen describes one of the outputs. Only terminals have colors, unless NO_COLOR is set
// or TERM is "dumb".
func (a *app) screen(w io.Writer) screen {
	if !isTerminal(w) {
		return screen{}
	}
	return screen{width: widthOf(w), colours: a.env("NO_COLOR") == "" && a.env("TERM") != "dumb"}
}

// paint colors a text if the output supports colors.
func (s screen) paint(colour, text string) string {
	if !s.colours || text == "" {
		return text
	}
	return colour + text + plain
}

// isTerminal reports whether w is a terminal.
func isTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func widthOf(w io.Writer) int {
	if f, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return defaultWidth
}

// visible makes a text from other users safe to print on a terminal.
func visible(s string) string { return diagnose.Visible(s) }

// onTerminal returns a value as it is shown on a terminal: text with a newline at the
// end, anything else quoted, since it could contain control sequences.
func onTerminal(value []byte) string {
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

func (a *app) write(text string) error {
	if _, err := io.WriteString(a.Stdout, text); err != nil {
		return fmt.Errorf("write the value: %w", err)
	}
	return nil
}

func visibleOr(s, empty string) string {
	if s == "" {
		return empty
	}
	return visible(s)
}

func bytesText(n int64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

func hex(id uint64) string { return strconv.FormatUint(id, 16) }
