package output

import (
	"io"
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
// it begins with one, or the rest of the line after a colon. A line that exports our variables stays whole too.
func Wrap(line string, width, indent int) string {
	if width == 0 || visibleWidth(line) <= width {
		return line
	}

	var out strings.Builder
	column := 0
	for i, w := range words(line) {
		if i > 0 && column+visibleWidth(w) > width && column > indent {
			w = strings.TrimLeft(w, " ")
			column = 0
			out.WriteString("\n")
			if indent+visibleWidth(w) <= width {
				w = strings.Repeat(" ", indent) + w
			}
		}
		out.WriteString(w)
		column += visibleWidth(w)
	}
	return out.String()
}

// colorCode matches what [Screen.Paint] adds.
var colorCode = regexp.MustCompile(`\x1b\[[\d;]+m`)

func visibleWidth(text string) int {
	return runewidth.StringWidth(colorCode.ReplaceAllString(text, ""))
}

// Wrapping returns a writer that wraps text for the screen. Each write must consist of whole lines.
func (s Screen) Wrapping(w io.Writer) io.Writer { return wrappingWriter{w, s.Width} }

type wrappingWriter struct {
	to    io.Writer
	width int
}

func (w wrappingWriter) Write(p []byte) (int, error) {
	lines := strings.Split(string(p), "\n")
	for i, line := range lines {
		lines[i] = Wrap(line, w.width, 2*hangingIndent(line))
	}
	if _, err := io.WriteString(w.to, strings.Join(lines, "\n")); err != nil {
		return 0, err
	}
	return len(p), nil
}

// words splits a line into what Wrap keeps together. Each part begins with the spaces before it.
func words(line string) []string {
	const command = "fencelock "
	if strings.HasPrefix(strings.TrimLeft(line, " "), command) || strings.HasPrefix(line, "export FENCELOCK_") {
		return []string{line}
	}
	if i := strings.Index(line, ": "+command); i >= 0 {
		return append(word.FindAllString(line[:i+1], -1), line[i+1:])
	}
	return word.FindAllString(line, -1)
}
