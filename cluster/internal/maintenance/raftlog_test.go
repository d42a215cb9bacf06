package maintenance

import (
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Each entry is measured once, and no longer counts after the log has been cut.
func TestLogSizesFollowTheLog(t *testing.T) {
	const entries, size, kept = 10, 100, 3
	storage := raft.NewMemoryStorage()
	var log logSizes
	var last uint64

	for round := range 3 {
		for range entries {
			last++
			require.NoError(t, storage.Append([]*raftpb.Entry{{Index: new(last), Data: make([]byte, size)}}))
		}

		if got := log.update(storage, last); got != entries*size {
			t.Errorf("round %d: got %d new bytes, want %d", round, got, entries*size)
		}
		if got := log.excess(kept * size); got != last-kept {
			t.Errorf("round %d: got an excess through entry %d, want %d", round, got, last-kept)
		}

		require.NoError(t, storage.Compact(last-kept))
		if added := log.update(storage, last); added != 0 || log.bytes != kept*size {
			t.Errorf("after cut %d: got %d new bytes of %d, want 0 of %d", round, added, log.bytes, kept*size)
		}
	}
}
