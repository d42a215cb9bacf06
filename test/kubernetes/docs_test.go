package kubernetes

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/test/require"
)

const document = "docs/kubernetes.md"

func blocks(t testing.TB, language string) []string {
	t.Helper()
	var found []string
	for _, block := range strings.Split(require.File(t, top, document), "```"+language+"\n")[1:] {
		code, _, _ := strings.Cut(block, "```")
		found = append(found, code)
	}
	return found
}

// block returns the document's YAML that contains a text.
func block(t testing.TB, with string) string {
	t.Helper()
	for _, code := range blocks(t, "yaml") {
		if strings.Contains(code, with) {
			return code
		}
	}
	t.Fatalf("%s has no YAML with %q", document, with)
	return ""
}

// The document's Go code appears verbatim in these tests.
func TestDocument(t *testing.T) {
	files, err := filepath.Glob("*_test.go")
	require.NoError(t, err)
	var tests strings.Builder
	for _, file := range files {
		tests.WriteString(require.File(t, top, "test/kubernetes", file))
	}
	code := blocks(t, "go")
	if len(code) == 0 {
		t.Errorf("%s shows no Go", document)
	}
	for _, code := range code {
		if !strings.Contains(tests.String(), code) {
			t.Errorf("not in these tests:\n%s", code)
		}
	}
}
