package output

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/mattn/go-runewidth"
)

// Tabular is a result that can be printed as a table.
type Tabular interface {
	// Table writes rows, with a header in capitals if there can be several. The most important columns come first.
	Table(w io.Writer)
}

// Row writes one line of a table. A line with a single cell is plain text.
func Row(w io.Writer, cells ...string) {
	fmt.Fprintln(w, strings.Join(cells, "\t"))
}

// Optional marks a header cell. If a terminal has no room for the column, it is omitted, and a line below the table
// says so. Otherwise, cells that are longer than a line are truncated, so do not use it for names or addresses.
func Optional(title string) string { return title + optionalMark }

// OmitIfNarrow marks a header cell at the right end of a table whose rows should each stay on one line. Such a column is shown
// in full or not at all, and is omitted before any cell is moved. A line below the table says so.
func OmitIfNarrow(title string) string { return Optional(title + extraMark) }

// [Visible] keeps these marks out of other cells.
const (
	optionalMark = "\x00"
	extraMark    = "\x01"
)

// The spaces between columns.
const (
	wideGap   = 3
	narrowGap = 2
)

// LayOut aligns columns that are separated by tabs. On a terminal it makes tables and text fit, and prints headers
// in bold. Lines without a tab separate tables.
func (s Screen) LayOut(w io.Writer, text string) error {
	out := bufio.NewWriterSize(w, bufferBytes)
	var rows [][]string
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if cells := strings.Split(line, "\t"); len(cells) > 1 {
			rows = append(rows, cells)
			continue
		}

		s.writeTable(out, rows)
		rows = nil
		fmt.Fprintln(out, Wrap(line, s.Width, hangingIndent(line)))
	}

	s.writeTable(out, rows)
	return out.Flush()
}

// hangingIndent returns the indent for a line's continuations: the line's own indent, including any leading "! ".
func hangingIndent(line string) int { return len(line) - len(strings.TrimLeft(line, " !")) }

func (s Screen) writeTable(out io.Writer, rows [][]string) {
	if len(rows) == 0 {
		return
	}
	if !isHeader(rows[0]) {
		widths := columnWidths(rows, 0)
		for _, cells := range rows {
			indent := totalWidth(widths[:len(cells)-1], wideGap) + wideGap
			fmt.Fprintln(out, Wrap(align(cells, widths, wideGap), s.Width, indent))
		}
		return
	}

	t := table{screen: s, gap: wideGap}
	untitled := len(columnWidths(rows, 0)) - len(rows[0])
	rows[0] = append(rows[0], make([]string, untitled)...)
	for i, title := range rows[0] {
		title, optional := strings.CutSuffix(title, optionalMark)
		title, extra := strings.CutSuffix(title, extraMark)
		rows[0][i] = title
		t.optional = append(t.optional, optional)
		t.extra = append(t.extra, extra)
	}
	t.titles = rows[0]
	t.fit(rows)

	fmt.Fprintln(out, s.Paint(Bold, align(t.titles[:len(t.widths)], t.widths, t.gap)))
	for _, cells := range rows[1:] {
		t.writeRow(out, cells)
	}
	if omitted := t.omitted(rows[1:]); len(omitted) > 0 {
		note := "(no room for " + strings.Join(omitted, ", ") + `; add "| cat" to see all)`
		fmt.Fprintln(out, s.Paint(Dim, Wrap(note, s.Width, 1)))
	}
}

// table is the layout of rows that have a header.
type table struct {
	screen   Screen
	titles   []string
	optional []bool
	extra    []bool
	widths   []int // the widths of the leading columns that fit on the screen
	gap      int
	maxCell  int // wider cells are moved out of their column; 0 means no limit
}

// fit takes the steps that the package comment lists, until the rows fit.
func (t *table) fit(rows [][]string) {
	fits := func() bool { return t.screen.Width == 0 || totalWidth(t.widths, t.gap) <= t.screen.Width }
	t.widths = columnWidths(rows, 0)
	if fits() {
		return
	}

	t.gap = narrowGap
	for !fits() && t.extra[len(t.widths)-1] {
		t.widths = t.widths[:len(t.widths)-1]
	}
	if fits() {
		return
	}

	t.maxCell = t.screen.Width / 2
	t.widths = columnWidths(rows, t.maxCell)[:len(t.widths)]
	for !fits() && len(t.widths) > 1 {
		t.widths = t.widths[:len(t.widths)-1]
	}
}

func (t *table) writeRow(out io.Writer, cells []string) {
	const indent = "  "
	inline := make([]string, len(t.widths))
	var below []string
	for i, cell := range cells {
		hasColumn := i < len(t.widths)
		switch {
		case hasColumn && (t.maxCell == 0 || runewidth.StringWidth(cell) <= t.maxCell):
			inline[i] = cell
		case i == 0:
			fmt.Fprintln(out, cell)
		case isBlank(cell), !hasColumn && t.optional[i]: // left out
		case t.titles[i] == "":
			below = append(below, cell)
		case t.optional[i]:
			field := strings.ToLower(t.titles[i]) + ": " + cell
			below = append(below, runewidth.Truncate(field, t.screen.Width-len(indent), "…"))
		default:
			below = append(below, strings.ToLower(t.titles[i])+": "+cell)
		}
	}

	if line := align(inline, t.widths, t.gap); line != "" {
		fmt.Fprintln(out, line)
	}

	line := ""
	for _, field := range below {
		if line != "" && runewidth.StringWidth(line+indent+field) > t.screen.Width {
			fmt.Fprintln(out, Wrap(line, t.screen.Width, 2*len(indent)))
			line = ""
		}
		line += indent + field
	}
	if line != "" {
		fmt.Fprintln(out, Wrap(line, t.screen.Width, 2*len(indent)))
	}
}

// omitted returns the titles of the optional columns that have no room, and are not blank.
func (t *table) omitted(rows [][]string) []string {
	var titles []string
	for i := len(t.widths); i < len(t.titles); i++ {
		filled := func(cells []string) bool { return i < len(cells) && !isBlank(cells[i]) }
		if t.optional[i] && slices.ContainsFunc(rows, filled) {
			titles = append(titles, t.titles[i])
		}
	}
	return titles
}

func isBlank(cell string) bool { return cell == "" || cell == "-" }

// columnWidths returns the width of each column, ignoring cells that are wider than maxCell unless that is 0.
func columnWidths(rows [][]string, maxCell int) []int {
	var widths []int
	for _, cells := range rows {
		for i, cell := range cells {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if width := runewidth.StringWidth(cell); maxCell == 0 || width <= maxCell {
				widths[i] = max(widths[i], width)
			}
		}
	}
	return widths
}

func totalWidth(widths []int, gap int) int {
	total := gap * (len(widths) - 1)
	for _, width := range widths {
		total += width
	}
	return total
}

func align(cells []string, widths []int, gap int) string {
	var line strings.Builder
	for i, cell := range cells {
		if i < len(cells)-1 { // the last column may be megabytes wide
			cell = runewidth.FillRight(cell, widths[i]+gap)
		}
		line.WriteString(cell)
	}
	return strings.TrimRight(line.String(), " ")
}

// isHeader reports whether the cells are column names, which are in capitals.
func isHeader(cells []string) bool {
	all := strings.Join(cells, " ")
	return strings.ToUpper(all) == all && strings.ToLower(cells[0]) != cells[0]
}
