// Unlock gets no answer to its first attempt, and the claim is gone at the second one:
// did this Unlock remove it, or had the lock been lost?

package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
)

// meanwhile is what happens to the locks while the first delete of Unlock is lost.
type meanwhile func(t *testing.T, f *faulty, l *client.Locks)

// taken lets another client take a lock that is free, and work behind its fence.
func taken(lock string) meanwhile {
	return func(t *testing.T, f *faulty, _ *client.Locks) {
		next := hold(t, connect(t, client.Config{Etcd: f.etcd, Owner: "next"}), lock)
		if _, err := next.KV().Put(context.Background(), "balance", []byte("9")); err != nil {
			t.Errorf("put of the next holder: %v", err)
		}
		unlock(t, next)
	}
}

func broken(lock string) meanwhile {
	return func(t *testing.T, f *faulty, l *client.Locks) {
		if err := connect(t, client.Config{Etcd: f.etcd}).Break(context.Background(), lock, l.Token()); err != nil {
			t.Errorf("break: %v", err)
		}
	}
}

func deleted(lock string) meanwhile {
	return func(t *testing.T, f *faulty, _ *client.Locks) {
		if _, err := f.etcd.Delete(context.Background(), f.key(lock, 0)); err != nil {
			t.Errorf("delete: %v", err)
		}
	}
}

func revoked(t *testing.T, f *faulty, _ *client.Locks) { revoke(t, f.etcd, f.Session) }

// If the first delete has arrived, and only its answer is lost, Unlock succeeds. Otherwise
// the lock was lost.
func TestAmbiguousUnlock(t *testing.T) {
	t.Parallel()
	one, several := []string{"orders"}, []string{"orders", "stock"}
	for _, c := range []struct {
		name    string
		locks   []string
		arrives bool
		then    []meanwhile
	}{
		{"given back, and held by the next", one, true, []meanwhile{taken("orders")}},
		{"several given back", several, true, nil},
		{"several given back, and held by the next", several, true, []meanwhile{taken("orders")}}, // "stock" may go with the next transaction
		{"broken, and held by the next", one, false, []meanwhile{broken("orders"), taken("orders"), taken("orders")}},
		{"revoked", one, false, []meanwhile{revoked}},
		{"several revoked", several, false, []meanwhile{revoked}},
		{"one of several broken", several, false, []meanwhile{broken("stock")}},
		{"one of several broken, and held by the next", several, false, []meanwhile{broken("stock"), taken("stock")}},
		{"one of several deleted by hand", several, false, []meanwhile{deleted("stock")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFaulty(t, 3*time.Second)
			l := holdAll(t, f, c.locks...)
			leave := ways()["several"].leave
			f.faults.set(1, leave, func(send func() error, ctx context.Context) error {
				answer := loseUnsent(nil, nil)
				if c.arrives {
					answer = loseReply(send, ctx)
				}
				for _, happens := range c.then {
					happens(t, f, l)
				}
				f.faults.disarm()
				return answer
			})
			f.faults.set(-1, leave, swallow) // copies, made because the answer is late
			err := l.Unlock(t.Context())
			if lost := errors.Is(err, client.ErrLost); lost == c.arrives || c.arrives && err != nil {
				t.Errorf("Unlock: got %v, want it lost: %t", err, !c.arrives)
			}
			awaitClaims(t, f.etcd, "fencelock/lock/", 0)
		})
	}
}
