//go:build release

package fences

import (
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

const sqlc = "github.com/sqlc-dev/sqlc/cmd/sqlc@v1.31.1"

// The fence's migration neither stops sqlc nor changes the code that it generates.
func TestSqlcReadsTheMigrations(t *testing.T) {
	dir := newProject(t)

	require.NoError(t, shell(t, dir, "go run "+sqlc+" generate", "CGO_ENABLED=0"))
	require.NoError(t, shell(t, ".", `diff -r store "$COPY/store"`, "COPY="+dir))
}
