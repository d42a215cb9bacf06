package conn

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sourcegraph/conc/panics"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// member simulates one member's handling of a request.
type member = func(context.Context) (int, error)

// fakeCluster returns a connection, a function that sends a request to one of the given members, and a count of the requests.
func fakeCluster(ways ...member) (c *Conn, send member, asked *atomic.Int64) {
	c = &Conn{config: Config{Endpoints: make([]string, len(ways))}, gosched: func() {}, budget: newHedgeBudget()}
	asked = &atomic.Int64{}
	send = func(ctx context.Context) (int, error) {
		asked.Add(1)
		to := ctx.Value(attemptKey{}).(*attempt)
		return ways[(to.generation+to.n.Load())%int64(len(ways))](ctx)
	}
	return c, send, asked
}

func answers(n int) member {
	return func(context.Context) (int, error) { return n, nil }
}

func hangs(ctx context.Context) (int, error) {
	<-ctx.Done()
	return 0, status.FromContextError(ctx.Err()).Err()
}

func refuses(err error) member {
	return func(context.Context) (int, error) { return 0, err }
}

// One member hangs. Another one is asked after 100 ms, and is asked first from then on.
func TestHedgeLeavesAMemberThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, _ := fakeCluster(hangs, answers(1), answers(2))
		for _, want := range []time.Duration{minHedgeDelay, 0} {
			began := time.Now()
			if got, err := Hedge(t.Context(), conn, Policy{}, send); got != 1 || err != nil {
				t.Fatalf("got %d, %v, want the answer of the second member", got, err)
			}
			if took := time.Since(began); took != want {
				t.Errorf("it took %v, want %v", took, want)
			}
		}
	})
}

// Without hedging, the client waits for a slow member, both on the first attempt and on a retry.
func TestWithoutHedgingOnlyFailuresAreRetried(t *testing.T) {
	down := refuses(status.Error(codes.Unavailable, "connection refused"))
	for _, ways := range [][]member{{slow(time.Minute), answers(1)}, {down, slow(time.Minute), answers(2)}} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(ways...)
			conn.SetHedging(false)
			want := int64(len(ways) - 1)
			if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || asked.Load() != want {
				t.Errorf("got %v after %d requests, want an answer after %d", err, asked.Load(), want)
			}
		})
	}
}

// If a member understands a request and refuses it, the refusal is final. An error from a
// learner, or from a member that is down, is not.
func TestHedgeTakesARefusalForAnAnswer(t *testing.T) {
	learner := status.Convert(rpctypes.ErrGRPCNotSupportedForLearner).Err()
	for _, c := range []struct {
		err   error
		final bool
	}{
		{status.Convert(rpctypes.ErrGRPCPermissionDenied).Err(), true},
		{status.Convert(rpctypes.ErrGRPCNoSpace).Err(), true},
		{status.Convert(rpctypes.ErrGRPCLeaseNotFound).Err(), true},
		{status.Error(codes.Unavailable, "connection refused"), false},
		{status.Convert(rpctypes.ErrGRPCNoLeader).Err(), false},
		{learner, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(refuses(c.err), answers(1))
			_, err := Hedge(t.Context(), conn, Policy{}, send)
			if (err != nil) != c.final || (asked.Load() == 1) != c.final {
				t.Errorf("%v: got %v after asking %d, want it to be final: %t", c.err, err, asked.Load(), c.final)
			}
		})
	}
}

// No member answers. Hedge returns when its context ends, with the most informative error,
// and few requests are open at the same time.
func TestHedgeWithoutAnyAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := status.Error(codes.Unavailable, "connection refused")
		conn, send, asked := fakeCluster(hangs, refuses(refused), hangs)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		began := time.Now()
		_, err := Hedge(ctx, conn, Policy{}, send)
		if !errors.Is(err, refused) {
			t.Errorf("got %v, want %v", err, refused)
		}
		if took := time.Since(began); took != 10*time.Second {
			t.Errorf("it returned after %v, want 10s", took)
		}
		if n := asked.Load(); n > 100 {
			t.Errorf("%d requests in 10 s", n)
		}
	})
}

// After an election, the members end all attempts that were lost with the leader. One duplicate replaces them.
func TestAttemptsThatFailTogetherAreRepeatedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		elected := time.Now().Add(1500 * time.Millisecond) // by then, there are three attempts
		follower := func(ctx context.Context) (int, error) {
			if wait.Sleep(ctx, time.Until(elected)) && time.Now().Equal(elected) {
				return 0, rpctypes.ErrTimeoutDueToLeaderFail
			}
			return slow(300 * time.Millisecond)(ctx)
		}

		conn, send, asked := fakeCluster(follower, follower, follower)
		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || asked.Load() != 4 {
			t.Errorf("got %v after %d attempts, want an answer to the fourth", err, asked.Load())
		}
	})
}

// If all members are slow, only the first request is duplicated, and the client stays where it is. If its
// member then hangs, a duplicate is still sent in time.
func TestSlowClusterGetsNoDuplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(ctx context.Context) (int, error) {
			if !wait.Sleep(ctx, 1500*time.Millisecond) {
				return hangs(ctx)
			}
			return 1, nil
		}
		ways := []member{slow, slow, slow}
		c, send, asked := fakeCluster(ways...)
		_, _ = Hedge(t.Context(), c, Policy{}, send)

		asked.Store(0)
		for range 10 {
			_, _ = Hedge(t.Context(), c, Policy{}, send)
		}
		if asked.Load() != 10 || c.Generation() != 0 {
			t.Errorf("10 requests were sent %d times, and moved the client by %d", asked.Load(), c.Generation())
		}

		ways[0], ways[1] = hangs, answers(2)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if got, err := Hedge(ctx, c, Policy{}, send); got != 2 || c.Generation() != 1 {
			t.Errorf("got %d, %v, and moved by %d, want the next member", got, err, c.Generation())
		}
	})
}

// A busy member answers some requests late. The client stays with that member as long as it answers other requests.
func TestClientStaysWithAMemberThatAnswersOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ways := []member{hangs, slow(10 * time.Millisecond)}
		c, send, _ := fakeCluster(ways...)
		time.AfterFunc(minHedgeDelay+5*time.Millisecond, func() { _, _ = Hedge(t.Context(), c, Policy{}, answers(1)) })

		if _, err := Hedge(t.Context(), c, Policy{}, send); err != nil || c.Generation() != 0 {
			t.Errorf("got %v, and moved by %d; want the duplicate's answer, and no move", err, c.Generation())
		}

		if _, err := Hedge(t.Context(), c, Policy{}, send); err != nil || c.Generation() != 1 {
			t.Errorf("without other answers: got %v, and moved by %d; want the next member", err, c.Generation())
		}
	})
}

// The hedge delay grows with the latency of recent answers.
func TestHedgeDelay(t *testing.T) {
	for latency, want := range map[time.Duration]time.Duration{
		time.Millisecond:       minHedgeDelay,
		50 * time.Millisecond:  150 * time.Millisecond,
		200 * time.Millisecond: 600 * time.Millisecond,
		time.Second:            3 * time.Second,
		time.Minute:            maxSlowDelay,
	} {
		conn := &Conn{}
		conn.latency.record(latency, true)
		if got := conn.hedgeDelay(t.Context(), Policy{}); got != want {
			t.Errorf("after answers in %v: got %v, want %v", latency, got, want)
		}
	}
}

// A single quick answer does not shorten the hedge delay, but a series of quick answers does.
func TestSlowAnswerCountsForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := &Conn{}
		conn.latency.record(time.Second, true)
		for _, want := range []time.Duration{slowFactor * time.Second, minHedgeDelay} {
			time.Sleep(peakMemory * 2 / 3)
			conn.latency.record(time.Millisecond, true)
			if got := conn.hedgeDelay(t.Context(), Policy{}); got != want {
				t.Errorf("got %v, want %v", got, want)
			}
		}
	})
}

// Whatever delays a duplicate, it is sent in time. The deadline is that of a renewal with a TTL of 2 s.
func TestHedgeSendsADuplicateBeforeTheDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		size    int
		latency time.Duration
		refusal error
	}{
		"large request": {size: 1 << 20},
		"slow answers":  {latency: 200 * time.Millisecond},
		"all at once":   {1 << 20, time.Second, rpctypes.ErrTooManyRequests},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, _ := fakeCluster(hangs, slow(300*time.Millisecond))
			conn.latency.record(c.latency, true)
			conn.noteOverload(c.refusal)
			ctx, cancel := context.WithTimeout(t.Context(), 833*time.Millisecond)
			defer cancel()

			if _, err := Hedge(ctx, conn, Policy{Bytes: c.size}, send); err != nil {
				t.Errorf("%s: got %v, want the second member's answer", name, err)
			}
		})
	}
}

// A hedged attempt runs in a goroutine of its own, where nothing could recover a panic.
func TestPanicOfHedgedAttemptReachesTheCaller(t *testing.T) {
	conn, send, _ := fakeCluster(hangs, func(context.Context) (int, error) { panic("boom") })
	defer func() {
		err, _ := recover().(error)
		if p, ok := errors.AsType[*panics.ErrRecovered](err); !ok || p.Value != "boom" {
			t.Errorf("got %v, want the attempt's panic", err)
		}
	}()

	_, _ = Hedge(t.Context(), conn, Policy{}, send)
}

// Once a request is answered, none of its attempts stays open, and no more are sent, although its context lasts.
func TestAnsweredRequestLeavesNoAttempts(t *testing.T) {
	for name, ways := range map[string][]member{
		"at once":               {answers(0), hangs, hangs},
		"late":                  {slow(3 * time.Second), hangs, hangs},
		"by the last member":    {hangs, hangs, answers(2)},
		"after a first failure": {refuses(errStreamEnded), hangs, answers(2)},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(ways...)
			var ended atomic.Int64
			require.Must(Hedge(t.Context(), conn, Policy{}, func(ctx context.Context) (int, error) {
				defer ended.Add(1)
				return send(ctx)
			}))(t)
			want := asked.Load()

			time.Sleep(time.Minute)
			if asked.Load() != want || ended.Load() != want {
				t.Errorf("answered %s: got %d attempts and %d ends, want %d", name, asked.Load(), ended.Load(), want)
			}
		})
	}
}

// Duplicates that are never answered keep making room for new ones, however long the outage lasts.
func TestLostDuplicatesMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recovered := time.Now().Add(time.Minute)
		var open atomic.Int64
		forgetful := func(ctx context.Context) (int, error) {
			defer open.Add(-1)
			if got := open.Add(1); got > 1+maxDuplicates {
				t.Errorf("got %d open attempts, want at most %d", got, 1+maxDuplicates)
			}
			if time.Now().Before(recovered) {
				return hangs(ctx)
			}
			return 0, nil
		}
		conn, send, _ := fakeCluster(forgetful, forgetful, forgetful)

		if _, err := Hedge(within(t.Context(), t, time.Minute+2*maxSlowDelay), conn, Policy{}, send); err != nil {
			t.Errorf("got %v, want an answer soon after the outage", err)
		}
	})
}

func TestOutageThresholdFollowsSlowAnswers(t *testing.T) {
	var c Conn
	for _, step := range []struct{ answer, want time.Duration }{
		{10 * time.Millisecond, time.Second}, {time.Second, 3 * time.Second}, {time.Minute, maxSlowDelay},
	} {
		c.latency.record(step.answer, true)
		if got := c.OutageThreshold(); got != step.want {
			t.Errorf("after an answer that took %v: got %v, want %v", step.answer, got, step.want)
		}
	}
}

// However slow the members are, a request without a deadline gets its answer, even if its first attempt has failed.
func TestDuplicatesOutlastVerySlowMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int64
		conn, send, _ := fakeCluster(func(ctx context.Context) (int, error) {
			if attempts.Add(1) == 1 {
				return 0, status.Error(codes.Unavailable, "the connection broke")
			}
			return slow(time.Minute)(ctx)
		})

		if _, err := Hedge(within(t.Context(), t, time.Hour), conn, Policy{}, send); err != nil || attempts.Load() > 20 {
			t.Errorf("got %v after %d attempts, want an answer after at most 20", err, attempts.Load())
		}
	})
}
