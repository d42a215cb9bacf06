package docpage

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Excerpts checks that the page has blocks in the given language, and that each is an excerpt of a
// file that matches one of the patterns. An excerpt consists of whole, consecutive lines, which may
// be uniformly dedented. Name only files whose code a test runs. Blocks that Code has returned are exempt.
func (p *Page) Excerpts(t testing.TB, language string, patterns ...string) {
	t.Helper()
	var sources []string
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if len(files) == 0 {
			t.Fatalf("no file matches %s: %v", pattern, err)
		}
		for _, file := range files {
			sources = append(sources, require.File(t, file))
		}
	}

	found := false
	for _, b := range p.blocks {
		if b.language != language || b.used {
			continue
		}
		found = true
		b.used = true
		if !slices.ContainsFunc(sources, func(source string) bool { return isExcerpt(b.text, source) }) {
			t.Errorf("a block under %q is not an excerpt of %s:\n%s", b.heading, strings.Join(patterns, " or "), b.text)
		}
	}
	if !found {
		t.Errorf("the page has no block marked %q", language)
	}
}

func isExcerpt(text, source string) bool {
	first, _, _ := strings.Cut(text, "\n")
	for line := range strings.Lines(source) {
		margin, ok := strings.CutSuffix(line, first+"\n")
		if ok && strings.TrimSpace(margin) == "" && strings.Contains("\n"+source, "\n"+indent(text, margin)) {
			return true
		}
	}
	return false
}

// indent puts margin before each line that is not empty.
func indent(text, margin string) string {
	var indented strings.Builder
	for line := range strings.Lines(text) {
		if line != "\n" {
			indented.WriteString(margin)
		}
		indented.WriteString(line)
	}
	return indented.String()
}
