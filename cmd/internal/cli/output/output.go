// Package output formats results for people: tables that fit the terminal, colors, and text that is safe to print.
//
// No name, token or address is ever cut, because the next command needs what this one shows. In a pipe, a
// row is one line. On a terminal, a table that is too wide is made to fit in three steps:
//
//  1. The gaps between the columns narrow, and the [OmitIfNarrow] columns that still do not fit are omitted.
//  2. A cell that is wider than half the screen is moved out of its column: in the first column it gets a line above its
//     row, elsewhere it goes below, as "holder: …". So one long name does not spoil the other rows.
//  3. The columns on the right that still do not fit go below each row in the same way, unless they are [Optional].
//     So tables list their columns by importance.
//
// Text wraps between words. A word that is wider than the screen is left to the terminal, which wraps it in such a
// way that it is copied in one piece. Commands count as one word, see [Wrap].
//
// For programs, [WriteJSON] and [WriteYAML] format results of any length with little memory.
package output

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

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
	Width  int // the width in columns, or 0 if the output is not a terminal and is not wrapped
	Colors bool
}

// Paint colors text if the output supports colors.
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

// Visible makes text from other users safe to print on a terminal.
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
