package client_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
)

// readers are the ways to read the count that increment keeps behind the lock "orders".
var readers = map[string]func(context.Context, *client.Client) ([]byte, error){
	"Peek": func(ctx context.Context, c *client.Client) ([]byte, error) {
		record, err := c.Peek(ctx, "orders", "n")
		return record.Value, err
	},
	"Update": func(ctx context.Context, c *client.Client) (n []byte, err error) {
		err = c.Update(ctx, "orders", func(_ context.Context, tx *client.Tx) (err error) {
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
				f := newFaulty(t, limit)
				if err := f.Update(t.Context(), "orders", increment); err != nil { // the next one needs no claim
					t.Fatal(err)
				}
				ctx, cancel := context.WithCancel(t.Context())
				f.faults.noRevoke.Store(true)
				trap := f.faults.set(-1, writesRecord("orders"), func(send func() error, ctx context.Context) error {
					cancel()
					return loseUnsent(send, ctx)
				})
				mustBe(t, "Update", f.Update(ctx, "orders", increment), client.ErrUncertain)
				if end != "continues" {
					f.Lose()
				}
				ctx, cancelRead := context.WithTimeout(t.Context(), 300*time.Millisecond)
				defer cancelRead()
				_, err := read(ctx, f.client)
				mustBe(t, "a read meanwhile", err, client.ErrUnavailable)
				unlock(t, hold(t, f.client, "other"))

				f.faults.noRevoke.Store(end == "expires")
				if end == "expires" {
					revoke(t, f.etcd, f.Session)
				}
				f.faults.disarm()
				seen, err := read(t.Context(), f.client)
				land(t, f.etcd, receive(t, trap.Taken, "the commit"))
				if want := strconv.Itoa(counted(t, f.etcd, "orders")); string(seen) != want {
					t.Errorf("read %q, %v, but the count is %s after the commit has arrived", seen, err, want)
				}
			})
		}
	}
}
