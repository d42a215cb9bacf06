package sessiontxn_test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Whatever happens to a short transaction on the stream, it is applied once, and no duplicate of a claim brings it back after its release.
func TestEachShortTxnLandsOnce(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	for name, fault := range map[string]grpcfault.Fault{
		"nothing happens":         grpcfault.Pass,
		"the answer is lost":      grpcfault.LoseAnswer,
		"the request is lost":     grpcfault.Drop,
		"the request hangs":       grpcfault.Hang,
		"a duplicate comes first": grpcfault.Duplicate,
		"the stream breaks":       grpcfault.Disconnect,
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			do := func(w *sessiontxn.Write) *grpcfault.Rule {
				t.Helper()
				s.awaitStream()
				var streamed atomic.Bool
				rule := s.inject(func(r grpcfault.Request) error {
					if grpcfault.StreamedShort(r.Ctx) && !streamed.Swap(true) {
						return fault(r)
					}
					return r.Send()
				})

				s.conn.SetHedging(name == "the request hangs")
				require.NoError(t, s.Do(bounded(t), w))
				s.conn.SetHedging(false)
				s.faults.Clear()
				if !w.Applied || !streamed.Load() {
					t.Fatalf("got applied: %t, a short transaction on the stream: %t; want both", w.Applied, streamed.Load())
				}
				return rule
			}

			key := fmt.Sprintf("%s%x-0", space.Queue("a"), s.lease)
			entry := queue.Entry{Queue: queue.Queue{Space: space, Lock: "a", Mode: keys.Exclusive}, Key: key}
			claim := sessiontxn.NewEnqueue(sessiontxn.Claim{Entry: entry, Lease: s.lease})
			claims := do(claim)
			stored, err := s.etcd.Get(bounded(t), key)
			require.NoError(t, err)
			if len(stored.Kvs) != 1 || stored.Kvs[0].CreateRevision != claim.Revision || stored.Kvs[0].Version != 1 {
				t.Fatalf("got %v, want a claim that was put once, at revision %d", stored.Kvs, claim.Revision)
			}

			do(sessiontxn.NewDelete("a", key, fencing.Token(claim.Revision), nil))
			if s.land(claims.Taken()...) || s.version(key) != 0 {
				t.Error("the claim exists after its release and its late duplicates, want it gone")
			}
		})
	}
}
