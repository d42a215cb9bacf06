package docpage

import (
	"strings"
	"testing"
)

// Output returns the first block marked "text" under the heading that begins with title. That block
// is the documented output of the section's commands.
func (p *Page) Output(t testing.TB, title string) string {
	t.Helper()
	for _, b := range p.blocks {
		if b.language == "text" && strings.HasPrefix(b.heading, title) {
			b.used = true
			return b.text
		}
	}
	t.Fatalf("got no block of output under %q, want one", title)
	return ""
}
