// Package docpage ties the code blocks in a page of docs/ to tests. It extracts commands so that a
// test can run them, and checks that sample code is an excerpt of tested source files.
package docpage

import (
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Page is a Markdown file. It remembers which of its blocks a test has asked for.
type Page struct{ blocks []*block }

type block struct {
	heading, text string
	language      string // the language named on the code fence; empty for an indented block
	used          bool
}

// Read reads a page.
func Read(t testing.TB, path string) *Page {
	t.Helper()
	return Parse(require.File(t, path))
}

// Parse finds the blocks in a page's text, fenced or indented.
func Parse(text string) *Page {
	var (
		p                 Page
		heading, previous string
		open              *block
		margin            string // indentation of the open block's fence, inside a list
	)

	for line := range strings.Lines(text) {
		language, isFence := strings.CutPrefix(strings.TrimSpace(line), "```")
		switch {
		case open != nil && isFence:
			open = nil
		case open != nil:
			open.text += strings.TrimPrefix(line, margin)
		case isFence:
			margin, _, _ = strings.Cut(line, "```")
			open = &block{heading: heading, language: language}
			p.blocks = append(p.blocks, open)
		case strings.HasPrefix(line, "#"):
			heading = strings.Trim(line, "# \n")
		case previous == "\n" && strings.HasPrefix(line, "    "):
			p.blocks = append(p.blocks, &block{heading: heading, text: line})
		}
		previous = line
	}
	return &p
}

// Blocks returns the shell blocks directly under the heading that begins with title. It
// stops the test unless there are exactly want blocks.
func (p *Page) Blocks(t testing.TB, title string, want int) (texts []string) {
	t.Helper()
	for _, b := range p.blocks {
		if b.language == "sh" && strings.HasPrefix(b.heading, title) {
			b.used = true
			texts = append(texts, b.text)
		}
	}

	if len(texts) != want {
		t.Fatalf("got %d blocks of commands under %q, want %d", len(texts), title, want)
	}
	return texts
}

// Unused returns the blocks that Blocks, Code, Excerpts and Output have not seen, except for shell blocks under
// the given headings.
func (p *Page) Unused(except ...string) (texts []string) {
	for _, b := range p.blocks {
		if !b.used && !(b.language == "sh" && slices.Contains(except, b.heading)) {
			texts = append(texts, b.text)
		}
	}
	return texts
}
