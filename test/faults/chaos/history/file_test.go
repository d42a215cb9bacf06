//go:build linux

package history

import (
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestReadOfASnapshotIsCalledWithIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c1.1.jsonl")
	w := require.Must(Create(path, "c1.1"))(t)
	defer w.Close()

	snapshot := Now()
	w.Return(w.Call(Event{Kind: Put}))
	w.Return(w.Call(Event{Kind: Get, Snapshot: snapshot}))

	ops := require.Must(Read(path))(t)
	read, write := ops[0], ops[1]
	if read.Kind != Get || read.Call != snapshot || read.Return < write.Return {
		t.Errorf("got %+v, want first a read that lasts from %d until after the write", ops, snapshot)
	}
}
