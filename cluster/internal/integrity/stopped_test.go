package integrity

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Entries are written as term/index. None is marked as committed.
func TestEntriesAfter(t *testing.T) {
	for _, c := range []struct{ name, written, applied, want string }{
		{"the database lags", "1/1 1/2 2/3", "1/1", "1/2 2/3"},
		{"the database is ahead", "1/1 1/2", "1/3", ""},
		{"a new leader has replaced entries", "1/1 1/2 1/3 1/4 2/3", "1/1", "1/2 2/3"},
		{"it has replaced them from before the database", "1/1 1/2 1/3 2/2", "2/2", ""},
		{"the database has overtaken a deposed leader's entries", "1/1 1/2 1/3 1/4", "2/2", ""},
		{"a gap", "1/1 1/3", "1/1", "its log lacks entry 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			parse := func(text string) (term, index uint64) {
				require.Must(fmt.Sscanf(text, "%d/%d", &term, &index))(t)
				return term, index
			}
			dir := filepath.Join(t.TempDir(), "wal")
			w := require.Must(wal.Create(zap.NewNop(), dir, []byte("metadata")))(t)
			w.SetUnsafeNoFsync()
			for text := range strings.FieldsSeq(c.written) {
				term, index := parse(text)
				require.NoError(t, w.Save(&raftpb.HardState{Term: &term}, []*raftpb.Entry{{Term: &term, Index: &index}}))
			}
			require.NoError(t, w.Close())

			term, index := parse(c.applied)
			entries, err := entriesAfter(dir, term, index)
			var got []string
			for _, e := range entries {
				got = append(got, fmt.Sprintf("%d/%d", e.GetTerm(), e.GetIndex()))
			}
			if err != nil {
				got = append(got, err.Error())
			}
			if got := strings.Join(got, " "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
