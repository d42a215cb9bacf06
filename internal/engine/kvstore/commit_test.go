package kvstore_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// pair is two held locks, each with the record k=0.
type pair struct {
	*store
	locks  client.LockSet
	faults *grpcfault.Injector
	caller *core.Core // sends its requests through faults
}

func newPair(t *testing.T) *pair {
	t.Helper()
	p := &pair{store: newStore(t, 1), faults: &grpcfault.Injector{}}
	p.caller = core.Of(p.connect(p.faults))
	p.locks = p.acquire("a", "b")
	for _, lock := range p.locks {
		mustPut(t, lock.KV(), "k", "0")
	}
	return p
}

func (s *store) acquire(names ...string) client.LockSet {
	s.t.Helper()
	locks, err := s.client.AcquireAll(s.ctx(), names, client.Options{})
	require.NoError(s.t, err)
	return locks
}

// batches puts k=value under both locks, at their fences' current revisions.
func (p *pair) batches(value string) (batches []kvstore.Batch) {
	for _, lock := range p.locks {
		batches = append(batches, kvstore.Batch{
			Sequencer:     lock.Sequencer(),
			FenceRevision: lock.KV().(*kvstore.KV).FenceRevision(),
			Changes:       []kvstore.Change{{Key: "k", Value: []byte(value)}},
		})
	}
	return batches
}

func (p *pair) want(a, b string) {
	p.t.Helper()
	if gotA, gotB := p.raw(p.space.Record("a", "k")), p.raw(p.space.Record("b", "k")); gotA != a || gotB != b {
		p.t.Errorf("the records are %q and %q, want %q and %q", gotA, gotB, a, b)
	}
}

// before runs f just before the caller's next write reaches the cluster.
func (p *pair) before(f func()) {
	p.faults.Set(1, grpcfault.Writes, grpcfault.Before(func(grpcfault.Request) { f() }))
}

// forEachLock runs a test for the first lock of a pair, and for the second, which has no writer's key.
func forEachLock(t *testing.T, test func(t *testing.T, p *pair, i int)) {
	t.Parallel()
	for i, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) { test(t, newPair(t), i) })
	}
}

func TestCommitIsAppliedOnce(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	batches := p.batches("1")
	batches[1].Changes = []kvstore.Change{{Key: "k", Delete: true}, {Key: "missing", Delete: true}}

	p.faults.Set(1, grpcfault.Writes, grpcfault.Duplicate) // the caller gets the answer to the second copy
	revision, err := kvstore.Commit(t.Context(), p.caller, batches)
	require.NoError(t, err)
	p.want("1", "")
	if got := p.revision(); got != revision {
		t.Errorf("the store is at revision %d, want the commit's %d", got, revision)
	}

	if _, err := kvstore.Commit(t.Context(), p.caller, batches); !errors.Is(err, kv.ErrConflict) {
		t.Errorf("the same commit again: got %v, want ErrConflict", err)
	}

	next := p.batches("2")
	next[0].FenceRevision, next[1].FenceRevision = revision, revision
	_, err = kvstore.Commit(t.Context(), p.caller, next)
	require.NoError(t, err)
	p.want("2", "2")
}

// The claim ends after the commit has looked it up, so only the transaction can notice.
func TestCommitComparesEveryClaim(t *testing.T) {
	forEachLock(t, func(t *testing.T, p *pair, i int) {
		ended := p.locks[i]
		batches := p.batches("late")
		batches[i].Changes = nil // it was only read
		p.before(func() { _ = ended.Unlock(t.Context()) })

		for _, when := range []string{"in the transaction", "at the lookup"} {
			_, err := kvstore.Commit(t.Context(), p.caller, batches)
			if !errors.Is(err, fencing.ErrNotHeld) || kvstore.LockOf(err) != ended.Name() {
				t.Errorf("%s: got %v for the lock %q, want ErrNotHeld for %q", when, err, kvstore.LockOf(err), ended.Name())
			}
		}
		p.want("0", "0")
	})
}

func TestLateCommitCannotOverwriteAWriteUnderOneLock(t *testing.T) {
	forEachLock(t, func(t *testing.T, p *pair, i int) {
		held := p.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Drop)
		for len(held.Taken()) == 0 { // on a slow machine, the deadline may end a lookup
			if _, err := kvstore.Commit(briefly(t), p.caller, p.batches("late")); len(held.Taken()) > 0 && !errors.Is(err, fencing.ErrUncertain) {
				t.Fatalf("got %v, want ErrUncertain", err)
			}
		}

		mustPut(t, p.locks[i].KV(), "k", "0")
		if grpcfault.Land(t, p.etcd, held.Taken()...) {
			t.Error("the commit was applied after a later write")
		}
		p.want("0", "0")
	})
}

// A delayed HTTP request looks the locks up only after the later write.
func TestCommitWithOneOldRevision(t *testing.T) {
	forEachLock(t, func(t *testing.T, p *pair, i int) {
		batches := p.batches("late")
		mustPut(t, p.locks[i].KV(), "k", "0")
		if _, err := kvstore.Commit(t.Context(), p.caller, batches); !errors.Is(err, kv.ErrConflict) {
			t.Errorf("got %v, want ErrConflict", err)
		}
		p.want("0", "0")
	})
}

func TestLateWriteUnderOneLockCannotOverwriteACommit(t *testing.T) {
	forEachLock(t, func(t *testing.T, p *pair, i int) {
		batches := p.batches("1")
		_, err := kvstore.Commit(t.Context(), p.caller, batches)
		require.NoError(t, err)

		late, err := kvstore.NewDelegated(p.caller, batches[i].Sequencer)
		require.NoError(t, err)
		if _, err := late.PutIf(t.Context(), batches[i].FenceRevision, "k", []byte("late")); !errors.Is(err, kv.ErrConflict) {
			t.Errorf("got %v, want ErrConflict", err)
		}
		p.want("1", "1")
	})
}

// Another write gets in between the lookup and the transaction.
func TestCommitThatIsOvertaken(t *testing.T) {
	forEachLock(t, func(t *testing.T, p *pair, i int) {
		overtake := func() { _, _ = p.locks[i].KV().Put(t.Context(), "other", nil) }

		batches := p.batches("1")
		p.before(overtake)
		if _, err := kvstore.Commit(t.Context(), p.caller, batches); !errors.Is(err, kv.ErrConflict) {
			t.Errorf("with revisions: got %v, want ErrConflict", err)
		}
		p.want("0", "0")

		var once sync.Once
		batches[0].FenceRevision, batches[1].FenceRevision = kvstore.AnyRevision, kvstore.AnyRevision
		attempts := p.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Before(func(grpcfault.Request) { once.Do(overtake) }))
		_, err := kvstore.Commit(t.Context(), p.caller, batches)
		if got := len(attempts.Taken()); err != nil || got != 2 {
			t.Errorf("without revisions: got %v after %d attempts, want a success after 2", err, got)
		}
		p.want("1", "1")
	})
}

// The largest commit has the most locks, changes and bytes, and the longest names and keys.
func TestLargestCommit(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	var names []string
	for i := range kv.MaxUpdateLocks + 1 {
		names = append(names, fmt.Sprintf("%0*d", fencing.MaxName, i))
	}
	locks := s.acquire(names...)

	largest := func() (batches []kvstore.Batch) {
		for _, lock := range locks[:kv.MaxUpdateLocks] {
			batch := kvstore.Batch{Sequencer: lock.Sequencer()}
			for i := range kv.MaxChanges / kv.MaxUpdateLocks {
				batch.Changes = append(batch.Changes, kvstore.Change{Key: fmt.Sprintf("%0*d", fencing.MaxKey, i)})
			}
			batches = append(batches, batch)
		}
		batches[0].Changes[0].Value = bytes.Repeat([]byte("x"), kvstore.MaxCommitBytes)
		return batches
	}

	oneChangeMore, oneByteMore, keyTwice, lockTwice := largest(), largest(), largest(), largest()
	oneChangeMore[3].Changes = append(oneChangeMore[3].Changes, kvstore.Change{Key: "more", Delete: true})
	oneByteMore[3].Changes[0].Value = []byte("x")
	keyTwice[3].Changes[1] = kvstore.Change{Key: keyTwice[3].Changes[0].Key, Delete: true}
	lockTwice[3].Sequencer = lockTwice[2].Sequencer

	before := s.revision()
	for name, c := range map[string]struct {
		batches []kvstore.Batch
		want    error
	}{
		"no lock":         {nil, fencing.ErrInvalidName},
		"one lock more":   {append(largest(), kvstore.Batch{Sequencer: locks[kv.MaxUpdateLocks].Sequencer()}), kvstore.ErrTooLarge},
		"one change more": {oneChangeMore, kvstore.ErrTooLarge},
		"one byte more":   {oneByteMore, kvstore.ErrTooLarge},
		"a key twice":     {keyTwice, fencing.ErrInvalidName},
		"a lock twice":    {lockTwice, fencing.ErrInvalidName},
	} {
		if _, err := kvstore.Commit(t.Context(), core.Of(s.client), c.batches); !errors.Is(err, c.want) {
			t.Errorf("%s: got %.200v, want %v", name, err, c.want)
		}
	}

	// The duplicate also makes etcd run the Else branch.
	faults := &grpcfault.Injector{}
	faults.Set(1, grpcfault.Writes, grpcfault.Duplicate)
	revision, err := kvstore.Commit(t.Context(), core.Of(s.connect(faults)), largest())
	if err != nil || revision != before+1 {
		t.Fatalf("got revision %d and %.200v, want %d: the refused commits must not write", revision, err, before+1)
	}
	for _, lock := range locks[:kv.MaxUpdateLocks] {
		if list, err := lock.KV().List(t.Context(), ""); err != nil || len(list) != 4 {
			t.Errorf("lock %s: got %d records and %v, want 4", strings.TrimLeft(lock.Name(), "0"), len(list), err)
		}
	}
}
