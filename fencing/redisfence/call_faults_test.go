package redisfence_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// wires are two routes to one Redis: a direct one, and one through a proxy. The fence uses the proxy
// while far is set.
type wires struct {
	url             string
	near, farClient *redis.Client
	proxy           *netfault.Proxy
	far             bool
	fence           *redisfence.Fence
	slow            chan struct{} // if set, the next answer is held back until this channel is closed
}

func newWires(t testing.TB) *wires {
	t.Helper()
	url := servers.Redis(t)
	w := &wires{url: url, near: dial(t, url)}
	w.proxy = netfault.New(t, w.near.Options().Addr)
	w.farClient = dial(t, url, w.proxy.Addr())

	w.fence = newFence(t, redisfence.Config{Eval: func(ctx context.Context, script string, keys, args []string) (any, error) {
		if w.far {
			return viaGoRedis(w.farClient)(ctx, script, keys, args)
		}
		slow := w.slow
		w.slow = nil
		answer, err := viaGoRedis(w.near)(ctx, script, keys, args)
		if slow != nil {
			slow <- struct{}{}
			<-slow
		}
		return answer, err
	}})
	return w
}

// scripts returns how many scripts Redis has run.
func (w *wires) scripts(t testing.TB) int {
	t.Helper()
	runs := 0
	for line := range strings.Lines(w.near.Info(t.Context(), "commandstats").Val()) {
		var n int
		if _, calls, found := strings.Cut(line, "cmdstat_eval"); found {
			_, calls, _ = strings.Cut(calls, "calls=")
			_, _ = fmt.Sscanf(calls, "%d", &n)
			runs += n
		}
	}
	return runs
}

// lose runs write while requests are held in transit, and cancels it once it is sent.
func (w *wires) lose(t testing.TB, write func(ctx context.Context) error) {
	t.Helper()
	far := dial(t, w.url, w.proxy.Addr())
	if err := far.Ping(t.Context()).Err(); err != nil { // opens the connection
		t.Fatal(err)
	}

	w.proxy.StallRequests()
	w.farClient = far
	w.far = true
	before := w.proxy.BytesUp()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		_ = w.proxy.AwaitUp(t.Context(), before+1)
		cancel()
		far.Close() // a read in go-redis does not end with its context
	}()

	if err := write(ctx); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	w.far = false
}

// land lets the held request through, and returns when Redis has run it.
func (w *wires) land(t testing.TB) {
	t.Helper()
	before := w.scripts(t)
	w.proxy.Pass()
	for deadline := time.Now().Add(20 * time.Second); w.scripts(t) == before; {
		if time.Now().After(deadline) {
			t.Fatal("the held request does not land")
		}
	}
}

// An abandoned write reaches Redis after the holder's next, acknowledged one, under the
// same token.
func TestLostWriteCannotLandLate(t *testing.T) {
	for name, write := range map[string]func(ctx context.Context, h *redisfence.Handle) error{
		"set": func(ctx context.Context, h *redisfence.Handle) error { return h.Set(ctx, "k", []byte("lost"), 0) },
		"run": func(ctx context.Context, h *redisfence.Handle) error {
			_, err := h.Run(ctx, "return redis.call('SET', KEYS[1], 'lost')", []string{"k"}, nil)
			return err
		},
		"delete": func(ctx context.Context, h *redisfence.Handle) error { _, err := h.Delete(ctx, "k"); return err },
		"compare and set": func(ctx context.Context, h *redisfence.Handle) error {
			_, err := h.CompareAndSet(ctx, "k", []byte("acknowledged"), []byte("lost"), 0)
			return err
		},
	} {
		for _, first := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, the first: %v", name, first), func(t *testing.T) {
				w := newWires(t)
				h := holder(t, w.fence, 33)
				if !first {
					mustSet(t, h, "k", "before")
				}
				// Load the script into Redis first, so that one request is held, not two.
				_ = write(t.Context(), holder(t, w.fence, 32))

				w.lose(t, func(ctx context.Context) error { return write(ctx, h) })
				mustSet(t, h, "k", "acknowledged")

				w.land(t)
				if got := mustGet(t, h, "k"); got != "acknowledged" {
					t.Errorf("k is %q: the lost write landed after a later one", got)
				}
			})
		}
	}
}

// An abandoned write cannot land after the holder's next operation, even if that operation uses another
// handle (services open one per request), uses another Fence (a function may create one per call), or
// is a read, after which the value must not change.
func TestLostWriteCannotLandAfterOtherOperations(t *testing.T) {
	write := func(t *testing.T, h *redisfence.Handle) string {
		mustSet(t, h, "k", "acknowledged")
		return "acknowledged"
	}
	for name, next := range map[string]func(t *testing.T, w *wires, h *redisfence.Handle) string{
		"another handle": func(t *testing.T, w *wires, _ *redisfence.Handle) string {
			forgetWriters()
			return write(t, holder(t, w.fence, 33))
		},
		"another fence": func(t *testing.T, w *wires, _ *redisfence.Handle) string {
			return write(t, holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(w.near)}), 33))
		},
		"a read in another process, a minute later": func(t *testing.T, w *wires, _ *redisfence.Handle) string {
			w.near.Del(t.Context(), "fencelock:{accounts/42}#") // as if the version had expired
			return mustGet(t, holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(w.near)}), 33), "k")
		},
		"a read": func(t *testing.T, _ *wires, h *redisfence.Handle) string { return mustGet(t, h, "k") },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWires(t)
			h := holder(t, w.fence, 33)
			mustSet(t, h, "k", "before")

			w.lose(t, func(ctx context.Context) error { return h.Set(ctx, "k", []byte("lost"), 0) })
			want := next(t, w, h)

			w.land(t)
			if got := mustGet(t, holder(t, w.fence, 33), "k"); got != want || got == "lost" {
				t.Errorf("k is %q, want %q: the lost write landed after a later operation", got, want)
			}
		})
	}
}

// A late answer reports an outdated version. The barrier must not mistake it for the
// version under which the lost write was sent.
func TestLateAnswerDoesNotMisleadTheBarrier(t *testing.T) {
	w := newWires(t)
	h := holder(t, w.fence, 33)
	mustSet(t, h, "k", "before")

	slow, read := make(chan struct{}), make(chan struct{})
	w.slow = slow
	go func() { defer close(read); _, _, _ = h.Get(t.Context(), "k") }()
	<-slow // Redis has answered, with the first version

	lost := func(ctx context.Context) error { return h.Set(ctx, "k", []byte("lost"), 0) }
	w.lose(t, lost)
	_ = mustGet(t, h, "k") // returns the second version
	w.land(t)

	w.lose(t, lost)
	close(slow)
	<-read
	mustSet(t, h, "k", "acknowledged")

	w.land(t)
	if got := mustGet(t, h, "k"); got != "acknowledged" {
		t.Errorf("k is %q: the lost write landed after a later one", got)
	}
}

// Only the answer was lost: the write is applied once, and the handle keeps working.
func TestLostAnswer(t *testing.T) {
	w := newWires(t)
	h := holder(t, w.fence, 33)
	incr := func() error {
		_, err := h.Run(t.Context(), "return redis.call('INCR', KEYS[1])", []string{"n"}, nil)
		return err
	}
	w.far = true
	if err := incr(); err != nil {
		t.Fatal(err)
	}

	w.proxy.DropReplies()
	before := w.proxy.BytesDown()
	go func() {
		_ = w.proxy.AwaitDown(t.Context(), before+1)
		w.proxy.Reset()
	}()
	if err := incr(); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}

	w.proxy.Pass()
	if got := mustGet(t, h, "n"); got != "2" {
		t.Errorf("counted %s, want 2", got)
	}
	if err := incr(); err != nil {
		t.Error(err)
	}
}

// A read changes nothing, so it can be retried.
func TestReadWithoutAnAnswerIsUnavailable(t *testing.T) {
	w := newWires(t)
	h := holder(t, w.fence, 33)
	w.far = true
	w.proxy.Refuse()

	for name, read := range map[string]func() error{
		"get":     func() error { _, _, err := h.Get(t.Context(), "k"); return err },
		"advance": func() error { return h.Advance(t.Context()) },
	} {
		if err := read(); !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("%s: got %v, want ErrUnavailable", name, err)
		}
	}
}

// Only a script that does not compile is certain to have been refused at every attempt.
func TestScriptThatDoesNotCompileIsCertain(t *testing.T) {
	for name, client := range clients {
		t.Run(name, func(t *testing.T) {
			h := holder(t, newFence(t, redisfence.Config{Eval: client(t, servers.Redis(t))}), 33)
			if _, err := h.Run(t.Context(), "this is no Lua", nil, nil); err == nil || errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("got %v, want Redis's error, not ErrUncertain", err)
			}
		})
	}
}

// The server is killed and restarted. Nothing acknowledged is lost, including a fence
// raised only by a read.
func TestKilledServerKeepsTheFence(t *testing.T) {
	s := servers.StartRedis(t)
	rdb := dial(t, s.DSN("0"))
	f := newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)})
	mustSet(t, holder(t, f, 33), "k", "v")
	b := holder(t, f, 34)
	if got := mustGet(t, b, "k"); got != "v" {
		t.Errorf("got %q, want v", got)
	}

	for _, end := range []func(testing.TB){s.Kill, s.Stop} {
		end(t)
		s.Start(t)
		_ = rdb.Ping(t.Context()) // finds out that its connection is gone
		if err := holder(t, f, 33).Set(t.Context(), "k", []byte("late"), 0); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("the holder before: got %v, want ErrStale", err)
		}
		mustSet(t, b, "k", "w")
	}
}

// A replica takes over before it has seen the fence rise. The old holder is admitted, as the
// package comment says, and the current holder notices the loss.
func TestReplicaThatTakesOver(t *testing.T) {
	master := servers.StartRedis(t)
	link := netfault.New(t, master.Addr())
	_, port, _ := strings.Cut(link.Addr(), ":")
	replica := servers.StartRedis(t, "--replicaof", "127.0.0.1", port)
	old, next := dial(t, master.DSN("0")), dial(t, replica.DSN("0"))
	now := old
	f := newFence(t, redisfence.Config{Eval: func(ctx context.Context, script string, keys, args []string) (any, error) {
		return viaGoRedis(now)(ctx, script, keys, args)
	}})

	a, b := holder(t, f, 33), holder(t, f, 34)
	mustSet(t, a, "k", "a")
	require.Eventually(t, time.Minute, 10*time.Millisecond, "the replica follows", func() bool {
		return next.Get(t.Context(), f.Key(guard, "k")).Val() == "a"
	})

	link.Stall()
	if got := mustGet(t, b, "k"); got != "a" {
		t.Fatalf("got %q, want a", got)
	}
	if err := a.Set(t.Context(), "k", []byte("late"), 0); !errors.Is(err, fencing.ErrStale) {
		t.Fatalf("the old holder: got %v, want ErrStale", err)
	}

	master.Kill(t)
	if err := next.Do(t.Context(), "REPLICAOF", "NO", "ONE").Err(); err != nil {
		t.Fatal(err)
	}
	now = next

	mustSet(t, a, "k", "late")
	for range 2 {
		if err := b.Set(t.Context(), "k", []byte("from what b has read"), 0); !errors.Is(err, fencing.ErrFenceLost) {
			t.Errorf("the present holder: got %v, want ErrFenceLost", err)
		}
	}

	again := holder(t, f, 35)
	if got := mustGet(t, again, "k"); got != "late" {
		t.Errorf("a fresh read finds %q, want late", got)
	}
	if err := a.Set(t.Context(), "k", nil, 0); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("the old holder: got %v, want ErrStale", err)
	}
}

// Workers pop what a leader pushes. They use BRPOP, which a script cannot block on, and the emptied list does not count as a loss.
func TestDataMayBeConsumedPastTheFence(t *testing.T) {
	rdb, f := newFencedRedis(t)
	leader := holder(t, f, 34)
	for range 2 {
		_, err := leader.Run(t.Context(), "return redis.call('LPUSH', KEYS[1], 'job')", []string{"queue"}, nil)
		require.NoError(t, err)
		require.NoError(t, rdb.BRPop(t.Context(), time.Second, f.Key(guard, "queue")).Err())
	}
}

// Each time the write arrives, the fence's version has changed again.
func TestWriteThatNeverComesFirstGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := 0
		f := newFence(t, redisfence.Config{Eval: func(context.Context, string, []string, []string) (any, error) {
			sent++
			if sent > 200 {
				t.Fatal("more than 200 requests, want backoff and a limit")
			}
			return []any{"moved", fmt.Sprint(sent), "1 0"}, nil
		}})

		if err := holder(t, f, 33).Set(t.Context(), "k", nil, 0); !errors.Is(err, fencing.ErrUnavailable) {
			t.Errorf("got %v, want ErrUnavailable", err)
		}
	})
}

// The answer to a write is lost, and the barrier that follows it fails too. That failure says nothing about the write.
func TestLostAnswerThenFailedBarrier(t *testing.T) {
	broken := errors.New("broken connection")
	for name, barrier := range map[string]struct {
		answer any
		err    error
	}{
		"no answer":    {nil, broken},
		"newer holder": {[]any{"stale", "34"}, nil},
		"no memory":    {[]any{"error", "OOM command not allowed"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			_, r, f := newRepeater(t)
			h := holder(t, f, 33)
			mustSet(t, h, "k", "old")

			eval := r.eval
			r.eval = func(ctx context.Context, script string, keys, args []string) (any, error) {
				r.eval = func(context.Context, string, []string, []string) (any, error) { return barrier.answer, barrier.err }
				_, _ = eval(ctx, script, keys, args)
				return nil, broken
			}

			err := h.Set(t.Context(), "k", []byte("new"), 0)
			if !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrStale) {
				t.Errorf("got %v, want ErrUncertain and no refusal", err)
			}
		})
	}
}
