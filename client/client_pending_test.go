package client_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// readers are the ways to read the count that increment keeps behind the lock "orders".
var readers = map[string]func(context.Context, *client.Client) ([]byte, error){
	"Peek": func(ctx context.Context, c *client.Client) ([]byte, error) {
		record, err := c.Peek(ctx, "orders", "n")
		return record.Value, err
	},
	"Update": func(ctx context.Context, c *client.Client) (n []byte, err error) {
		err = c.Update(ctx, "orders", func(_ context.Context, tx kv.Tx) (err error) {
			n, err = tx.Get("n")
			return err
		})
		return n, err
	},
	"Lock": func(ctx context.Context, c *client.Client) ([]byte, error) {
		l, err := c.Lock(ctx, "orders")
		if err != nil {
			return nil, err
		}
		defer l.Unlock(context.Background())
		record, err := l.KV().Get(ctx, "n")
		return record.Value, err
	},
}

// An update gets no answer, and its caller reads to find out whether to repeat it. The
// update is not applied after the read, even if its session was lost.
func TestReadDecidesAnUncertainUpdate(t *testing.T) {
	t.Parallel()
	for name, read := range readers {
		for _, end := range []string{"continues", "is revoked", "expires"} {
			t.Run(name+", the lease "+end, func(t *testing.T) {
				f := newFaulty(t, require.Timeout)
				if err := f.Update(t.Context(), "orders", increment); err != nil { // the next one needs no claim
					t.Fatal(err)
				}

				ctx, cancel := context.WithCancel(t.Context())
				f.faults.Deny("LeaseRevoke")
				rule := f.faults.Set(grpcfault.All, writesRecord("orders"), func(r grpcfault.Request) error {
					cancel()
					return grpcfault.Drop(r)
				})
				wantError(t, "Update", f.Update(ctx, "orders", increment), client.ErrUncertain)
				if end != "continues" {
					f.Lose()
				}

				ctx, cancelRead := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancelRead()
				_, err := read(ctx, f.client)
				wantError(t, "a read meanwhile", err, client.ErrUnavailable)
				mustUnlock(t, mustLock(t, f.client, "other"))

				if end == "expires" {
					revoke(t, f.etcd, f.Session)
				} else {
					f.faults.Allow("LeaseRevoke")
				}
				f.faults.Clear()
				seen, err := read(t.Context(), f.client)
				grpcfault.Land(t, f.etcd, awaitIntercept(t, rule))
				if want := strconv.Itoa(readCount(t, f.etcd, "orders")); string(seen) != want {
					t.Errorf("read %q, %v, but the count is %s after the commit has arrived", seen, err, want)
				}
			})
		}
	}
}

// The deadline of an update passes during the first write of its session, which creates the seal.
func TestUpdateIsUnavailableWithoutItsSeal(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	f.faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Drop)
	defer f.faults.Clear()

	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	err := f.Update(ctx, "orders", increment)
	wantError(t, "Update", err, client.ErrUnavailable)
	wantError(t, "Update", err, context.DeadlineExceeded)
}

// A claim is put after its caller has left. TryLock does not mistake it for a holder.
func TestTryLockWaitsUntilAbandonedClaimsAreGone(t *testing.T) {
	t.Parallel()
	f := newFaulty(t, require.Timeout)
	for range 10 {
		applied := make(chan struct{})
		slow := f.faults.Set(1, claimPut("orders"), func(r grpcfault.Request) error {
			<-applied
			return r.Send()
		})
		ctx, cancel := context.WithCancel(t.Context())
		waiting := goLock(ctx, f, "orders")
		awaitIntercept(t, slow)
		cancel()
		wantError(t, "Lock", locktest.Await(t, waiting, "the canceled Lock").Err, context.Canceled)

		tried := make([]locktest.Result[*client.Lock], 20)
		var work sync.WaitGroup
		for i := range tried {
			work.Go(func() { tried[i].Handle, tried[i].Err = f.TryLock(t.Context(), "orders") })
		}
		close(applied)
		work.Wait()

		holders := map[fencing.Token]bool{}
		for _, try := range tried {
			if try.Err == nil {
				holders[try.Handle.Token()] = true
				mustUnlock(t, try.Handle)
			} else {
				wantError(t, "TryLock", try.Err, client.ErrLocked)
			}
		}
		for _, try := range tried {
			var locked *client.LockedError
			if errors.As(try.Err, &locked) && !holders[locked.Holder.Token] {
				t.Fatalf("TryLock: got %v, but that claim was given up", try.Err)
			}
		}
	}
}

// A lock that a client has released is free for that client, even through its next
// session.
func TestReleasedLockIsFreeForTheNextSession(t *testing.T) {
	c := newClientWithSmallSessions(t, startMember(t))
	for round := range 5 {
		released := mustLock(t, c, "orders")
		var held []*client.Lock
		for i := range retireThreshold - 1 {
			held = append(held, mustLock(t, c, fmt.Sprint("lock", i)))
		}
		for _, l := range held[1:] {
			l.UnlockAsync()
		}

		next := mustLock(t, c, "next")
		released.UnlockAsync()
		l, err := c.TryLock(t.Context(), "orders")
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}

		l.UnlockAsync()
		held[0].UnlockAsync()
		next.UnlockAsync()
	}
}

// An update is also uncertain if its session is lost while its caller still waits. Its commit can land for as
// long as the lease exists, so no read may answer until then.
func TestReadDecidesAnUpdateThatLostItsSession(t *testing.T) {
	t.Parallel()
	for name, read := range readers {
		t.Run(name, func(t *testing.T) {
			f := newFaulty(t, require.Timeout)
			require.NoError(t, f.Update(t.Context(), "orders", increment)) // the next one needs no claim

			f.faults.Deny("LeaseRevoke")
			rule := f.faults.Set(grpcfault.All, writesRecord("orders"), grpcfault.Drop)
			updated := make(chan error, 1)
			go func() { updated <- f.Update(t.Context(), "orders", increment) }()
			commit := awaitIntercept(t, rule)
			f.Lose()
			wantError(t, "Update", <-updated, client.ErrUncertain)
			f.faults.Clear()

			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			_, err := read(ctx, f.client)
			wantError(t, "a read meanwhile", err, client.ErrUnavailable)

			f.faults.Allow("LeaseRevoke")
			seen, err := read(t.Context(), f.client)
			grpcfault.Land(t, f.etcd, commit)
			if want := strconv.Itoa(readCount(t, f.etcd, "orders")); string(seen) != want {
				t.Errorf("read %q, %v, but the count is %s after the commit has arrived", seen, err, want)
			}
		})
	}
}
