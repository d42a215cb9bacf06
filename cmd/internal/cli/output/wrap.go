package output

import (
	"regexp"
	"strings"

	"github.com/mattn/go-runewidth"
)

// word matches a word and the spaces before it. Spaces between quotes do not end it.
var word = regexp.MustCompile(` *(?:"(?:[^"\\]|\\.)*"|[^ ])+`)

// Wrap breaks a line between words so that it fits into width columns, and indents the continuations. With a width
// of 0, it returns the line as it is.
//
// Quoted text counts as one word. So does a fencelock command, which must work when it is pasted: the whole line if
// it begins with one, or the rest of the line after a colon.
func Wrap(line string, width, indent int) string {
	if width == 0 || runewidth.StringWidth(line) <= width {
		return line
	}
	var out strings.Builder
	column := 0
	for i, w := range words(line) {
		if i > 0 && column+runewidth.StringWidth(w) > width && column > indent {
			w = strings.TrimLeft(w, " ")
			column = 0
			out.WriteString("\n")
			if indent+runewidth.StringWidth(w) <= width {
				w = strings.Repeat(" ", indent) + w
			}
		}
		out.WriteString(w)
		column += runewidth.StringWidth(w)
	}
	return out.String()
}

// words splits a line into what Wrap keeps together. Each part begins with the spaces before it.
func words(line string) []string {
	const command = "fencelock "
	if strings.HasPrefix(strings.TrimLeft(line, " "), command) {
		return []string{line}
	}
	if i := strings.Index(line, ": "+command); i >= 0 {
		return append(word.FindAllString(line[:i+1], -1), line[i+1:])
	}
	return word.FindAllString(line, -1)
}
