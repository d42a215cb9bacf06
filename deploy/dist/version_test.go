package main

import (
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/fencelock/fencelock/internal/test/require"
)

const top = "../.."

func TestVersionsAgree(t *testing.T) {
	_, err := commonVersion(os.DirFS(top))
	require.NoError(t, err)
}

// editedTree is the checkout, with some files replaced.
type editedTree struct {
	fs.FS
	edits fstest.MapFS
}

func (e editedTree) Open(name string) (fs.File, error) {
	if e.edits[name] != nil {
		return e.edits.Open(name)
	}
	return e.FS.Open(name)
}

func TestDifferentVersionIsRefused(t *testing.T) {
	version, err := commonVersion(os.DirFS(top))
	require.NoError(t, err)

	for _, c := range []struct{ file, before string }{
		{"CHANGELOG.md", "## "},
		{"internal/version/version.go", `release = "`},
		{"client/python/pyproject.toml", `version = "`},
		{"package.json", `"version": "`},
		{"client/js/package.json", `"version": "`},
		{"client/java/pom.xml", "<version>"},
		{"client/java/fencelock-shedlock/pom.xml", "<version>"},
		{"deploy/helm/fencelock/Chart.yaml", "version: "},
		{"deploy/helm/fencelock/Chart.yaml", "appVersion: "},
	} {
		text := strings.Replace(require.File(t, top, c.file), c.before+version, c.before+version+"-rc.1", 1)
		got, err := commonVersion(editedTree{os.DirFS(top), fstest.MapFS{c.file: {Data: []byte(text)}}})
		if err == nil || !strings.Contains(err.Error(), c.file) {
			t.Errorf("another version after %q in %s: got %q, %v; want an error that names the file", c.before, c.file, got, err)
		}
	}
}
