package maintenance

import (
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/seeded"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Whatever its namespace, lock and ID, a request stays until its own revision is as old as it has asked for.
func TestRequestIDIsRemovedExactlyWhenDue(t *testing.T) {
	db := backend.NewDefaultBackend(zap.NewNop(), filepath.Join(t.TempDir(), "db"))
	defer db.Close()
	store := mvcc.New(zap.NewNop(), db, &lease.FakeLessor{}, mvcc.StoreConfig{})
	defer store.Close()

	r := seeded.New(t)
	for range 2000 {
		space := require.Must(keys.NewSpace(r.Name()))(t)
		key := []byte(space.Request(r.Name(), seeded.Pick(r, r.Name(), "writer", "a/fence/b", "semaphore/a/@limit")))
		remember := time.Duration(r.Positive(int64(keys.MaxRemember/time.Second))) * time.Second
		written := store.Put(key, []byte(keys.RequestValue{Remember: remember}.Encode()), lease.NoLease) // IDs come back, so keys do too

		for _, age := range []time.Duration{time.Duration(r.Positive(int64(remember))), remember - 1, remember} {
			known := ages{marks: []keys.AgeMark{{Revision: written - 1, Age: keys.MaxRemember}, {Revision: written, Age: age}}}
			removal := require.Must(Removal(t.Context(), store, key, known.of))(t)
			if got, want := removal != nil, age >= remember; got != want {
				t.Fatalf("%q, to be remembered for %v, is removed after %v: got %t, want %t", key, remember, age, got, want)
			}
		}
	}
}

// A pass skips the IDs that the previous one says are not due. If that said too much, they would stay too long.
func TestShortestIsALowerBound(t *testing.T) {
	r := seeded.New(t)
	for range 200 {
		first := int64(r.Token() / 2)
		s := shortest{through: first + r.Int64N(3*groupRevisions), groups: map[int64]time.Duration{}}
		ids := map[int64]time.Duration{}
		for range 30 {
			ids[first+r.Int64N(3*groupRevisions)] = time.Duration(r.Positive(int64(keys.MaxRemember)))
		}
		for revision, remember := range ids {
			if revision <= s.through {
				s.note(revision, remember)
			}
		}

		for revision, remember := range ids {
			if got, seen := s.of(revision), revision <= s.through; got > remember || (got > 0) != seen {
				t.Fatalf("revision %d, pass through %d: got %v, want at most %v, and 0 only if unseen", revision, s.through, got, remember)
			}
		}
	}
}

// If the jump were counted, request IDs would be removed while their callers still retry.
func TestJumpOfTheClockIsNotCounted(t *testing.T) {
	cfg := embed.NewConfig()
	cfg.Dir, cfg.UnsafeNoFsync, cfg.EnableGRPCGateway = t.TempDir(), true, false
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls, cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}, nil
	etcd := require.Must(embed.StartEtcd(cfg))(t)
	defer etcd.Close()
	<-etcd.Server.ReadyNotify()

	c := ageCounter{node: &node.Node{Server: etcd.Server}}
	revision := etcd.Server.KV().Rev()
	require.NoError(t, c.tick(t.Context()))
	for _, gap := range []time.Duration{time.Second, time.Hour} {
		c.ticked = time.Now().Add(-gap)
		require.NoError(t, c.tick(t.Context()))
		if got := c.of(revision); got < time.Second || got > maxStep {
			t.Errorf("after a gap of %v: got the age %v, want only the first gap", gap, got)
		}
	}
}
