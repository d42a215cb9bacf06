package conn

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// atOnce calls f in n goroutines, and waits for them.
func atOnce(n int, f func()) {
	var callers sync.WaitGroup
	for range n {
		callers.Go(f)
	}
	callers.Wait()
}

func slow(d time.Duration) member {
	return func(ctx context.Context) (int, error) {
		if !wait.Sleep(ctx, d) {
			return hangs(ctx)
		}
		return 0, nil
	}
}

// If all members are slow, few requests are duplicated, unless they are renewals.
func TestHedgingHasABudget(t *testing.T) {
	const requests, latency = 1000, time.Second
	duplicates := func(p Policy) (n int64) {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(slow(latency), slow(latency), slow(latency))
			atOnce(requests, func() { _, _ = Hedge(t.Context(), conn, p, send) })
			n = asked.Load() - requests
		})
		return n
	}

	if got, want := duplicates(Policy{}), int64(hedgeBurst+latency/hedgeInterval); got > want {
		t.Errorf("%d duplicates of %d requests, want at most %d", got, requests, want)
	}
	if got := duplicates(Policy{Renewal: true}); got < requests {
		t.Errorf("%d duplicates of %d renewals, want at least one of each", got, requests)
	}
}

// If one member hangs, the duplicates within the budget find another member, and the remaining requests follow them there.
func TestBudgetDoesNotKeepRequestsAtAHungMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, _ := fakeCluster(hangs, slow(time.Millisecond))
		began := time.Now()
		atOnce(1000, func() { _, _ = Hedge(t.Context(), conn, Policy{}, send) })
		if took, want := time.Since(began), 3*minHedgeDelay; took > want {
			t.Errorf("it took %v, want at most %v", took, want)
		}
	})
}

// Requests that are refused for overload are retried with backoff and jitter. The error names the overload.
func TestOverloadIsMetWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const requests, outage = 100, time.Minute
		var mu sync.Mutex
		moments := map[time.Time]bool{}
		conn, send, asked := fakeCluster(func(context.Context) (int, error) {
			mu.Lock()
			defer mu.Unlock()
			moments[time.Now()] = true
			return 0, rpctypes.ErrTooManyRequests
		})
		conn.config.Timeout = outage

		atOnce(requests, func() {
			_, err := Call(t.Context(), conn, "ask", send)
			if !errors.Is(err, fencing.ErrUnavailable) || !strings.Contains(err.Error(), "overloaded") {
				t.Errorf("got %v, want ErrUnavailable, and that the members are overloaded", err)
			}
		})

		if got, want := asked.Load(), int64(requests*(outage/OverloadBackoff+12)); got > want {
			t.Errorf("%d requests, want at most %d", got, want)
		}
		if got, want := len(moments), int(asked.Load()/2); got < want {
			t.Errorf("the requests came at %d moments, want at least %d", got, want)
		}
	})
}

// A fleet of small clients must not multiply the load on members that are all slow.
func TestDuplicatesBackOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 7 * time.Second
		conn, send, asked := fakeCluster(slow(latency), slow(latency), slow(latency))
		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil {
			t.Fatal(err)
		}
		if got, want := asked.Load(), int64(5); got != want {
			t.Errorf("%d requests in %v, want %d: the first, and duplicates after 0.1, 1.1, 2.1 and 4.1 s", got, latency, want)
		}
	})
}

// The leader hangs, and its followers drop all requests until they have elected a new leader.
func TestDuplicateAfterAnElectionAvoidsTheOldLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		follower := func(ctx context.Context) (int, error) {
			if time.Since(began) < 2*time.Second {
				return hangs(ctx)
			}
			return 0, nil
		}
		conn, send, _ := fakeCluster(hangs, follower, follower)

		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil {
			t.Fatal(err)
		}
		if got, want := time.Since(began), 2100*time.Millisecond; got != want {
			t.Errorf("got an answer after %v, want %v", got, want)
		}
	})
}

// The answer to a duplicate counts, even if it takes seconds.
func TestSlowDuplicateIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, _ := fakeCluster(hangs, slow(5*time.Second))
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		defer cancel()
		if _, err := Hedge(ctx, conn, Policy{}, send); err != nil {
			t.Errorf("got %v, want the second member's answer", err)
		}
	})
}

func TestRefusalDelaysDuplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, asked := fakeCluster(slow(3*time.Second), slow(3*time.Second))
		conn.noteOverload(rpctypes.ErrTooManyRequests)
		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || asked.Load() != 1 {
			t.Errorf("got %v after %d requests, want an answer to the only one", err, asked.Load())
		}
	})
}

// While one member hangs and the others have no leader, they are asked about once a second, however long that takes.
func TestLongElectionDoesNotSlowDownRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		elected := time.Now().Add(20 * time.Second)
		follower := func(context.Context) (int, error) {
			if time.Now().Before(elected) {
				return 0, rpctypes.ErrNoLeader
			}
			return 0, nil
		}
		conn, send, _ := fakeCluster(hangs, follower, follower)

		_, err := Hedge(t.Context(), conn, Policy{}, send)
		if late, want := time.Since(elected), 2*time.Second; err != nil || late > want {
			t.Errorf("got %v, %v after the election, want an answer within %v", err, late, want)
		}
	})
}

// A process that waits for a processor may not have read an answer yet, so it sends fewer duplicates.
func TestStarvedClientWaitsForAnswers(t *testing.T) {
	for latency, want := range map[time.Duration]int64{
		minHedgeDelay + 100*time.Millisecond: 1, // the first duplicate would be due
		1700 * time.Millisecond:              2, // the second would be due, also after the wait for the first
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(slow(latency), slow(latency), slow(latency))
			conn.gosched = func() { time.Sleep(2 * starved) }
			if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || asked.Load() != want {
				t.Errorf("answers in %v: got %v after %d requests, want an answer after %d", latency, err, asked.Load(), want)
			}
		})
	}
}

// A starved client stops waiting as soon as an answer arrives.
func TestStarvedClientTakesAnAnswerAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answered time.Time
		late := func(ctx context.Context) (int, error) {
			defer func() { answered = time.Now() }()
			return slow(duplicateInterval + 5*starved)(ctx) // just after the next duplicate was due
		}
		conn, send, _ := fakeCluster(hangs, late, hangs)
		conn.gosched = func() { time.Sleep(2 * starved) }

		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || time.Since(answered) > 0 {
			t.Errorf("got %v, %v after the answer, want the answer at once", err, time.Since(answered))
		}
	})
}

// After a failure, a request with late hedging waits for a slow member, but still gets past members that hang.
func TestLateHedgingDuringCongestion(t *testing.T) {
	const (
		ms      = time.Millisecond
		reserve = 3 * time.Second
		ttl15   = 8500 * ms // the time that a renewal has at that TTL
		ttl5    = 2833 * ms
	)
	ok, slow3, slow8 := answers(1), slow(3*time.Second), slow(8*time.Second)
	for name, c := range map[string]struct {
		members   []member
		congested bool
		left      time.Duration
		took      time.Duration
		requests  int64
	}{
		"slow members":                 {[]member{slow3, slow3, slow3}, true, ttl15, 3000 * ms, 1},
		"slow members without warning": {[]member{slow3, slow3, slow3}, false, ttl15, 3000 * ms, 2},
		"first attempt stays open":     {[]member{slow8, slow8, slow8}, true, ttl15, 8000 * ms, 4},
		"one hangs":                    {[]member{hangs, ok, ok}, true, ttl15, 4000 * ms, 2},
		"one hangs without warning":    {[]member{hangs, ok, ok}, false, ttl15, minHedgeDelay, 2},
		"two of five hang":             {[]member{hangs, hangs, ok, ok, ok}, true, ttl15, 5500 * ms, 3},
		"two of five hang, short TTL":  {[]member{hangs, hangs, ok, ok, ok}, true, ttl5, 1011 * ms, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, send, asked := fakeCluster(c.members...)
			if c.congested {
				conn.latency.suspect()
			}
			ctx, cancel := context.WithTimeout(t.Context(), c.left)
			defer cancel()

			began := time.Now()
			_, err := Hedge(ctx, conn, Policy{HedgeBeforeDeadline: reserve}, send)
			if took := time.Since(began); err != nil || took != c.took || asked.Load() != c.requests {
				t.Errorf("%s: got %v after %v and %d requests, want an answer after %v and %d",
					name, err, took, asked.Load(), c.took, c.requests)
			}
		})
	}
}

// The leader of a plain etcd hangs, and its followers never answer the requests that reach them before the election.
func TestLateHedgingLeavesTimeForAnElection(t *testing.T) {
	for _, left := range []time.Duration{2833 * time.Millisecond, 4 * time.Second, 8500 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			elected := time.Now().Add(1900 * time.Millisecond)
			follower := func(ctx context.Context) (int, error) {
				if time.Now().Before(elected) {
					return hangs(ctx)
				}
				return 0, nil
			}
			conn, send, _ := fakeCluster(hangs, follower, follower)
			ctx, cancel := context.WithTimeout(t.Context(), left)
			defer cancel()

			if _, err := Hedge(ctx, conn, Policy{HedgeBeforeDeadline: 3 * time.Second}, send); err != nil {
				t.Errorf("with %v left: got %v, want an answer", left, err)
			}
		})
	}
}

func TestCongestionDelaysOnlyLateHedging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, send, _ := fakeCluster(hangs, answers(1))
		conn.latency.suspect()
		began := time.Now()
		if _, err := Hedge(t.Context(), conn, Policy{}, send); err != nil || time.Since(began) != minHedgeDelay {
			t.Errorf("got %v after %v, want an answer after %v", err, time.Since(began), minHedgeDelay)
		}
	})
}

func TestCongested(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := &Conn{}
		for _, step := range []struct {
			name string
			do   func()
			want bool
		}{
			{"a failure", conn.latency.suspect, true},
			{"a prompt answer", func() { conn.latency.record(promptAnswer, true) }, false},
			{"a slow answer", func() { conn.latency.record(2*promptAnswer, true) }, true},
			{"another failure", conn.latency.suspect, true},
			{"a long silence", func() { time.Sleep(slowMemory) }, false},
			{"a refusal", func() { conn.noteOverload(rpctypes.ErrTooManyRequests) }, true},
		} {
			step.do()
			if got := conn.Congested(); got != step.want {
				t.Errorf("after %s: got %t, want %t", step.name, got, step.want)
			}
		}
	})
}

// Refusals cost nothing, and a spent budget fills up again, but only to its limit.
func TestHedgeBudgetRefills(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		budget := newHedgeBudget()
		for i, step := range []struct {
			after time.Duration
			want  int
		}{
			{0, hedgeBurst},
			{hedgeInterval / 2, 0},
			{hedgeInterval / 2, 1},
			{5 * hedgeInterval, 5},
			{time.Hour, hedgeBurst},
		} {
			time.Sleep(step.after)
			got := 0
			for got <= hedgeBurst && budget.Allow() {
				got++
			}

			if got != step.want {
				t.Errorf("step %d, after %v: got %d duplicates, want %d", i, step.after, got, step.want)
			}
		}
	})
}

func TestEveryRefusalCountsForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := &Conn{}
		for i := range 2 {
			conn.noteOverload(rpctypes.ErrTooManyRequests)
			for _, want := range []bool{true, false} {
				delayed := conn.hedgeDelay(t.Context(), Policy{}) > minHedgeDelay
				named := strings.Contains(conn.Unavailable().Error(), "overloaded")
				if conn.Congested() != want || delayed != want || named != want {
					t.Errorf("refusal %d: got congested: %t, late duplicates: %t, named in errors: %t; want %t",
						i, conn.Congested(), delayed, named, want)
				}
				time.Sleep(slowMemory)
			}
		}
	})
}

// Writers that give up in their own queue or in the shared one neither keep a place, nor free that of another writer.
func TestAbandonedWritesLeaveAllSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := dialFake(t, nil)
		ann := outgoing.WithCaller(t.Context(), outgoing.Caller{Token: "ann"})
		for _, class := range []Class{Sheddable, Urgent} {
			for round, writer := range []context.Context{t.Context(), ann, ann} {
				var releases []func()
				for i := range maxWrites {
					release, err := conn.AcquireWrite(within(writer, t, time.Second), class)
					if err != nil {
						t.Fatalf("%v, round %d: got %d slots, want %d", class, round, i, maxWrites)
					}
					releases = append(releases, release)
				}

				for range 2 {
					release, err := conn.AcquireWrite(within(ann, t, time.Second), class)
					if err == nil {
						t.Fatalf("%v, round %d: got another slot, want only %d", class, round, maxWrites)
					}
					release()
				}

				for _, release := range releases {
					release()
				}
			}
		}
	})
}
