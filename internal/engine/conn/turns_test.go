package conn

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// A member serves maxRequests*2 requests at a time, and each takes one round. However long one caller's burst is, it
// delays other callers' requests, and its own caller's renewals, by at most one round.
func TestCallersTakeTurns(t *testing.T) {
	const burst, round = 10_000, 10 * time.Millisecond
	for _, work := range []string{"requests", "writes"} {
		synctest.Test(t, func(t *testing.T) {
			streams := semaphore.NewWeighted(2 * maxRequests)
			conn, send, _ := fakeCluster(func(ctx context.Context) (int, error) {
				if err := streams.Acquire(ctx, 1); err != nil {
					return 0, err
				}
				defer streams.Release(1)
				return slow(round)(ctx)
			})
			conn.writes[Sheddable] = semaphore.NewWeighted(maxWrites)

			request := func(ctx context.Context, p Policy) {
				if work == "writes" && !p.Renewal {
					release, _ := conn.AcquireWrite(ctx, Sheddable) // ctx does not end
					defer release()
				}
				if _, err := Hedge(ctx, conn, p, send); err != nil {
					t.Error(err)
				}
			}

			ann := outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "ann"})
			bob := outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "bob"})
			var bursting sync.WaitGroup
			bursting.Go(func() { atOnce(burst, func() { request(ann, Policy{}) }) })
			synctest.Wait()

			for who, c := range map[string]struct {
				ctx    context.Context
				policy Policy
			}{
				"another caller": {bob, Policy{}},
				"a renewal":      {ann, Policy{Renewal: true}},
			} {
				began := time.Now()
				request(c.ctx, c.policy)
				if took := time.Since(began); took > 2*round {
					t.Errorf("%s took %v behind a burst of %s, want at most %v", who, took, work, 2*round)
				}
			}
			bursting.Wait()
		})
	}
}

func TestWaitForATurnEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, asked := fakeCluster(answers(1))
		ann := outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "ann"})
		for range maxRequests {
			_, err := conn.limitGatewayCaller(ann, Policy{})
			require.NoError(t, err)
		}

		ctx, cancel := context.WithTimeout(ann, time.Second)
		defer cancel()
		if _, err := Hedge(ctx, conn, Policy{}, send); !endedByContext(err) || asked.Load() != 0 {
			t.Errorf("got %v after %d requests, want that time ran out before the first", err, asked.Load())
		}
	})
}

func TestRequestReturnsItsTurnHoweverItEnds(t *testing.T) {
	for name, test := range map[string]struct {
		ways    []member
		timeout time.Duration
	}{
		"a refusal":               {[]member{refuses(rpctypes.ErrPermissionDenied)}, time.Second},
		"a duplicate's answer":    {[]member{hangs, answers(1)}, time.Second},
		"an early timeout":        {[]member{hangs}, time.Millisecond},
		"a timeout after hedging": {[]member{hangs}, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, _ := fakeCluster(test.ways...)
			ann := outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "ann"})
			_, _ = Hedge(within(ann, t, test.timeout), conn, Policy{}, send)

			for i := range maxRequests {
				if _, err := conn.limitGatewayCaller(within(ann, t, time.Second), Policy{}); err != nil {
					t.Fatalf("after %s: got %d turns, want %d", name, i, maxRequests)
				}
			}
		})
	}
}
