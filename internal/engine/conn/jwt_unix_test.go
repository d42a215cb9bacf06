//go:build unix

package conn

import (
	"fmt"
	"os"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestPipedJWTServesEveryLogin(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	_, err = w.WriteString("a.b.c\n")
	require.NoError(t, err)
	require.NoError(t, w.Close())

	file := &jwtFile{path: fmt.Sprintf("/dev/fd/%d", r.Fd())}
	for i := range 2 {
		if got, err := file.read(); got != "a.b.c" {
			t.Errorf("read %d: got %q and %v, want a.b.c", i+1, got, err)
		}
	}
}
