package conn

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

func TestJWTSavedByWindows(t *testing.T) {
	file := &jwtFile{path: filepath.Join(t.TempDir(), "token")}
	for encoding, saved := range windows.Encodings("a.b.c\n") {
		require.NoError(t, os.WriteFile(file.path, []byte(saved), 0o600))
		if got, err := file.read(); got != "a.b.c" || err != nil {
			t.Errorf("%s: got %q, %v; want a.b.c", encoding, got, err)
		}
	}
}
