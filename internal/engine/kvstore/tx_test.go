package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// appendTo returns an update that reads a record, and appends to its value.
func appendTo(key, suffix string) func(context.Context, kv.Tx) error {
	return func(_ context.Context, tx kv.Tx) error {
		value, err := tx.Get(key)
		if err != nil {
			return err
		}
		return tx.Put(key, append(value, suffix...))
	}
}

func describe(records []kv.Record) string {
	var list []string
	for _, r := range records {
		list = append(list, fmt.Sprintf("%s=%s", r.Key, r.Value))
	}
	return strings.Join(list, " ")
}

func TestUpdateAppliesAllOrNothing(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			handle := handleOf(s, s.client)
			mustPut(t, handle, "a", "1")

			for _, c := range []struct {
				result error
				want   string
			}{{errors.New("abort"), "a=1"}, {nil, "b=2 c=3"}} {
				err := handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
					require.NoError(t, errors.Join(tx.Delete("a"), tx.Put("b", []byte("2")), tx.Put("c", []byte("3"))))
					if own, err := tx.List(""); err != nil || describe(own) != "b=2 c=3" {
						t.Errorf("the update sees %s, %v; want its own changes", describe(own), err)
					}
					return c.result
				})

				if !errors.Is(err, c.result) {
					t.Errorf("got %v, want %v", err, c.result)
				}
				if got, err := handle.List(t.Context(), ""); err != nil || describe(got) != c.want {
					t.Errorf("after %v: got %s, %v; want %s", c.result, describe(got), err, c.want)
				}
			}

			if b, c := mustGet(t, handle, "b"), mustGet(t, handle, "c"); b.Revision != c.Revision {
				t.Errorf("the changes have revisions %d and %d, want one", b.Revision, c.Revision)
			}
		})
	}
}

// Another handle writes between an update's read and its commit.
func TestUpdateStartsOverAfterAConflict(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			handle := handleOf(s, s.client)
			other := s.delegated(handle.Sequencer().Token)

			const conflicts = 4
			runs := 0
			err := handle.Update(t.Context(), func(ctx context.Context, tx kv.Tx) error {
				runs++
				err := appendTo("k", "+")(ctx, tx)
				if runs <= conflicts {
					mustPut(t, other, "k", "other")
				}
				return err
			})

			if got := s.value("k"); err != nil || runs != conflicts+1 || got != "other+" {
				t.Errorf("got %q, %v after %d runs; want other+ after %d", got, err, runs, conflicts+1)
			}
		})
	}
}

func TestUpdateGivesUpAfterTenSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		runs := 0
		err := kvstore.Retry(t.Context(), []string{guard}, func() (bool, error) {
			runs++
			return true, nil
		})
		if took := time.Since(start); !errors.Is(err, kv.ErrConflict) || took.Truncate(time.Second) != 10*time.Second || runs > 100 {
			t.Errorf("got %v after %v and %d runs, want ErrConflict after ten seconds of back-off", err, took, runs)
		}
	})
}

// A function that ignores a failed read mistakes the record for absent, so its changes must not be committed.
func TestFailedReadStopsTheCommit(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			faults := &grpcfault.Injector{}
			handle := handleOf(s, s.connect(faults))
			mustPut(t, handle, "k", "old")

			for name, c := range map[string]struct {
				read func(tx kv.Tx)
				want error
			}{
				"get":            {func(tx kv.Tx) { _, _ = tx.Get("k") }, rpctypes.ErrPermissionDenied},
				"list":           {func(tx kv.Tx) { _, _ = tx.List("") }, rpctypes.ErrPermissionDenied},
				"invalid key":    {func(tx kv.Tx) { _, _ = tx.Get("") }, fencing.ErrInvalidName},
				"invalid prefix": {func(tx kv.Tx) { _, _ = tx.List(strings.Repeat("k", 1<<20)) }, fencing.ErrInvalidName},
			} {
				err := handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
					faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Refuse(rpctypes.ErrGRPCPermissionDenied))
					c.read(tx)
					faults.Clear()
					_ = tx.Put("k", []byte("new"))
					return nil
				})

				if got := s.value("k"); !errors.Is(err, c.want) || got != "old" {
					t.Errorf("%s: got %.200v, and k is %q; want %v, and old", name, err, got, c.want)
				}
			}
		})
	}
}

// An update sees a consistent state even in a full store, because no record is deleted without moving the fence.
func TestUpdateInAFullStore(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	handle := s.lock().owned
	mustPut(t, handle, "k", "open")
	s.cluster.SetFull(t, true)

	require.NoError(t, handle.Update(t.Context(), func(_ context.Context, tx kv.Tx) error {
		first, err := tx.List("")
		require.NoError(t, err)
		if _, err := handle.Delete(t.Context(), "k"); !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Errorf("delete: got %v, want ErrNoSpace", err)
		}
		second, err := tx.List("")
		if describe(first) != describe(second) {
			t.Errorf("one update has listed %s, and then %s", describe(first), describe(second))
		}
		return err
	}))
}

func TestUpdateLimits(t *testing.T) {
	t.Parallel()
	put := func(n int, more ...string) func(context.Context, kv.Tx) error {
		return func(_ context.Context, tx kv.Tx) error {
			for i := range n {
				_ = tx.Put(fmt.Sprint(i), nil) // the update fails even if this error is ignored
			}
			for _, key := range more {
				_ = tx.Put(key, nil)
			}
			return nil
		}
	}

	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			handle := handleOf(s, s.client)
			require.NoError(t, handle.Update(t.Context(), put(kv.MaxChanges, "0"))) // a key counts once

			before := s.revision()
			for name, update := range map[string]func(context.Context, kv.Tx) error{
				"one change more": put(kv.MaxChanges + 1),
				"an empty key":    put(1, ""),
			} {
				if err := handle.Update(t.Context(), update); err == nil || errors.Is(err, fencing.ErrUncertain) {
					t.Errorf("%s: got %v, want a refusal", name, err)
				}
			}
			if after := s.revision(); after != before {
				t.Errorf("refused updates moved the revision from %d to %d", before, after)
			}
		})
	}
}
