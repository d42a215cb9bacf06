package docpage

import (
	"strings"
	"testing"
)

// Output returns the first block marked "text" under the heading that begins with title. That block
// is the documented output of the section's commands.
func (p *Page) Output(t testing.TB, title string) string {
	t.Helper()
	return p.Code(t, title, "text")
}

// Code returns the first block in a language under the heading that begins with title, for a test that runs it.
func (p *Page) Code(t testing.TB, title, language string) string {
	t.Helper()
	for _, b := range p.blocks {
		if b.language == language && strings.HasPrefix(b.heading, title) {
			b.used = true
			return b.text
		}
	}
	t.Fatalf("got no block marked %q under %q, want one", language, title)
	return ""
}
