package kvstore_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/kvstore"
	"github.com/fencelock/fencelock/internal/test/require"
)

// appendTo returns an update that reads a record, and appends to its value.
func appendTo(key, suffix string) func(*kv.Tx) error {
	return func(tx *kv.Tx) error {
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
				err := handle.Update(t.Context(), func(tx *kv.Tx) error {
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
			for _, c := range []struct {
				conflicts, runs int
				err             error
				want            string
			}{{1, 2, nil, "other+"}, {kvstore.MaxRuns, kvstore.MaxRuns, kv.ErrConflict, "other"}} {
				runs := 0
				err := handle.Update(t.Context(), func(tx *kv.Tx) error {
					runs++
					err := appendTo("k", "+")(tx)
					if runs <= c.conflicts {
						mustPut(t, other, "k", "other")
					}
					return err
				})
				if got := s.value("k"); !errors.Is(err, c.err) || runs != c.runs || got != c.want {
					t.Errorf("%d conflicts: got %q, %v after %d runs; want %q, %v after %d", c.conflicts, got, err, runs, c.want, c.err, c.runs)
				}
			}
		})
	}
}

func TestUpdateLimits(t *testing.T) {
	t.Parallel()
	put := func(n int, more ...string) func(*kv.Tx) error {
		return func(tx *kv.Tx) error {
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
			for name, update := range map[string]func(*kv.Tx) error{"one change more": put(kv.MaxChanges + 1), "an empty key": put(1, "")} {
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
