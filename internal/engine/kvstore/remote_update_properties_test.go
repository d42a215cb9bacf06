package kvstore_test

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/seeded"
	"github.com/fencelock/fencelock/internal/test/texts"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestPropertiesOfRemoteUpdates(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	t.Run("snapshot", func(t *testing.T) { checkSnapshots(t, s) })
	t.Run("digest", func(t *testing.T) { checkDigests(t, core.Of(s.client)) })
	t.Run("time to remember", func(t *testing.T) { checkTimesToRemember(t, core.Of(s.client)) })
}

// txnOf returns the transaction of an update's commit, without sending it.
func txnOf(t *testing.T, u *kvstore.RemoteUpdate) (txn *conn.Txn) {
	t.Helper()
	require.NoError(t, u.Commit(t.Context(), func(given *conn.Txn) (bool, error) {
		txn = given
		return true, nil
	}))
	return txn
}

// revisionsIn returns the numbers of a snapshot, or nil unless all are possible revisions.
func revisionsIn(snapshot string) (revisions []int64) {
	if !wellFormedSnapshot.MatchString(snapshot) {
		return nil
	}
	for digits := range strings.SplitSeq(snapshot, "-") {
		n, _ := new(big.Int).SetString(digits, 10)
		if !n.IsInt64() || n.Sign() == 0 {
			return nil
		}
		revisions = append(revisions, n.Int64())
	}
	return revisions
}

var wellFormedSnapshot = regexp.MustCompile(`^[0-9]+(-[0-9]+)+$`)

// The caller keeps the snapshot, and may send back anything. That is refused unless it has a revision for the read and
// one for each lock. The commit then passes etcd's compares only if each fence still has its revision.
func checkSnapshots(t *testing.T, s *store) {
	r, c := seeded.New(t), core.Of(s.client)
	locks, written := []string{"a", "b", "c", "d"}, map[string]int64{}
	write := func(lock string) {
		written[lock] = require.Must(s.etcd.Put(t.Context(), s.space.Fence(lock), string(keys.Closed(1))))(t).Header.Revision
	}
	for _, lock := range locks {
		write(lock)
	}

	for range 30 {
		var batches []kvstore.Batch
		for _, i := range r.Perm(len(locks))[:1+r.IntN(len(locks))] {
			batches = append(batches, kvstore.Batch{Sequencer: fencing.Sequencer{Lock: locks[i]}})
		}
		snapshot := require.Must(require.Must(kvstore.NewRemoteUpdate(t.Context(), c, batches, ""))(t).Snapshot(t.Context()))(t)
		holds := func(text string) bool {
			txn := txnOf(t, require.Must(kvstore.NewRemoteUpdate(t.Context(), c, batches, text))(t))
			return require.Must(s.etcd.Txn(t.Context()).If(txn.If...).Commit())(t).Succeeded
		}

		for range 40 {
			fields := strings.Split(snapshot, "-")
			fields[r.IntN(len(fields))] = seeded.Pick(r, "0", "9223372036854775808", r.Token().String(), seeded.Pick(r, fields...))
			text := seeded.Pick(r, r.Damage(snapshot), strings.Join(fields, "-"))
			revisions := revisionsIn(text)
			if len(revisions) != 1+len(batches) {
				if _, err := kvstore.NewRemoteUpdate(t.Context(), c, batches, text); text != "" && !errors.Is(err, fencing.ErrMalformed) {
					t.Fatalf("%q for %d locks: got %v, want ErrMalformed", text, len(batches), err)
				}
				continue
			}
			want := slices.EqualFunc(revisions[1:], batches, func(n int64, b kvstore.Batch) bool { return n == written[b.Sequencer.Lock] })
			if got := holds(text); got != want {
				t.Fatalf("%q in place of %q: the commit passes: got %t, want %t", text, snapshot, got, want)
			}
		}

		other := seeded.Pick(r, locks...)
		write(other)
		want := !slices.ContainsFunc(batches, func(b kvstore.Batch) bool { return b.Sequencer.Lock == other })
		if got := holds(snapshot); got != want {
			t.Fatalf("%q of %v, after a write behind %q: the commit passes: got %t, want %t", snapshot, batches, other, got, want)
		}
	}
}

// A commit with the digest of an applied one is reported as applied, so different commits must never share one. Every
// attempt at the same commit must get the same.
func checkDigests(t *testing.T, c *core.Core) {
	r, digests := seeded.New(t), texts.Distinct[string]{}
	for range 3000 {
		batch := kvstore.Batch{Sequencer: fencing.Sequencer{Lock: seeded.Pick(r, "a", "b")}}
		for _, key := range []string{"k", "k1", "l"} {
			put := kvstore.Change{Key: key, Value: []byte(seeded.Pick(r, "", "1", "2", "12"))}
			if r.IntN(2) == 0 {
				batch.Changes = append(batch.Changes, seeded.Pick(r, put, put, kvstore.Change{Key: key, Delete: true}))
			}
		}
		snapshot := seeded.Pick(r, "9-1", "9-2")
		commit := fmt.Sprint(batch, snapshot)
		digest := func() string {
			return require.Must(kvstore.NewRemoteUpdate(t.Context(), c, []kvstore.Batch{batch}, snapshot))(t).Digest()
		}

		first := digest()
		digests.Add(t, commit, first)
		slices.Reverse(batch.Changes)
		if second := digest(); second != first {
			t.Fatalf("%s: got the digests %s and %s, want the same", commit, first, second)
		}
	}
}

// A request ID is stored with whole seconds. They are never fewer than the caller has asked for.
func checkTimesToRemember(t *testing.T, c *core.Core) {
	r := seeded.New(t)
	for range 3000 {
		req := kv.Request{ID: r.Name(), Lock: guard, Remember: time.Duration(r.Positive(int64(keys.MaxRemember)))}
		u := require.Must(kvstore.NewRemoteUpdate(t.Context(), c, []kvstore.Batch{{Sequencer: fencing.Sequencer{Lock: guard}}}, "9-1"))(t)
		require.NoError(t, u.Remember(t.Context(), req, r.Bytes(5)))

		ops := txnOf(t, u).Then
		i := slices.IndexFunc(ops, func(op clientv3.Op) bool { return string(op.KeyBytes()) == c.Space.Request(guard, req.ID) })
		if i < 0 {
			t.Fatalf("request %q is not in the commit", req.ID)
		}
		got, err := keys.ParseRequest(ops[i].ValueBytes())
		if extra := got.Remember - req.Remember; err != nil || extra < 0 || extra >= time.Second {
			t.Fatalf("got %v, %v, want %v, rounded up to seconds", got.Remember, err, req.Remember)
		}
	}
}
