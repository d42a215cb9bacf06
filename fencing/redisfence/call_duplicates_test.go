package redisfence_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// startRedisCluster starts a Redis Cluster of one node.
func startRedisCluster(t testing.TB) (*servers.Server, *redis.Client) {
	t.Helper()
	s := servers.StartRedisCluster(t)
	return s, dial(t, s.DSN("0"))
}

// go-redis's ClusterClient resends a script when the answer takes too long, whatever
// MaxRetries says. The original is still in flight when the holder's next write is
// acknowledged.
func TestClusterClientRepeatsAWrite(t *testing.T) {
	s, rdb := startRedisCluster(t)
	slow := netfault.New(t, s.Addr())
	var via atomic.Value
	via.Store(slow.Addr())
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.Addr()}, MaxRetries: -1, ReadTimeout: time.Second,
		Dialer: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, via.Load().(string))
		}})
	t.Cleanup(func() { cluster.Close() })

	h := holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(cluster)}), 33)
	mustSet(t, h, "k", "before")

	w := &wires{near: rdb, proxy: slow}
	slow.StallRequests()
	via.Store(s.Addr()) // new connections bypass the proxy
	mustSet(t, h, "k", "first")
	mustSet(t, h, "k", "second")

	w.land(t)
	if got := mustGet(t, h, "k"); got != "second" {
		t.Errorf("k is %q: a duplicate of an earlier write landed after an acknowledged one", got)
	}
}

// repeater is an Eval that can send a request again.
type repeater struct {
	eval redisfence.Eval
	sent []func() (any, error)
	lose func() bool // whether the answer to a request is lost, and a duplicate is sent
}

func (r *repeater) Eval(ctx context.Context, script string, keys, args []string) (any, error) {
	send := func() (any, error) { return r.eval(context.WithoutCancel(ctx), script, keys, args) }
	r.sent = append(r.sent, send)
	answer, err := send()
	if r.lose != nil && r.lose() {
		return send()
	}
	return answer, err
}

func newRepeater(t testing.TB) (*redis.Client, *repeater, *redisfence.Fence) {
	t.Helper()
	rdb := dial(t, servers.Redis(t))
	r := &repeater{eval: viaGoRedis(rdb)}
	return rdb, r, newFence(t, redisfence.Config{Eval: r.Eval})
}

// Each answer is lost and the request is resent. Nothing is applied twice, and the
// caller gets the original's result.
func TestDuplicateIsAnsweredLikeTheFirst(t *testing.T) {
	_, r, f := newRepeater(t)
	r.lose = func() bool { return true }
	h := holder(t, f, 33)
	run := func(script string) func() (any, error) {
		return func() (any, error) { return h.Run(t.Context(), script, []string{"n"}, nil) }
	}

	for i, c := range []struct {
		write func() (any, error)
		want  any
	}{
		{run("return redis.call('INCR', KEYS[1])"), int64(1)},
		{run("return redis.call('INCR', KEYS[1])"), int64(2)},
		{run("redis.call('INCR', KEYS[1])"), nil},
		{run("redis.call('INCR', KEYS[1]) return redis.status_reply('FINE')"), "FINE"},
		{run("redis.call('INCR', KEYS[1]) return redis.call('GET', KEYS[1])"), "5"},
		{func() (any, error) { return nil, h.Set(t.Context(), "k", []byte("a"), 0) }, nil},
		{func() (any, error) { return h.CompareAndSet(t.Context(), "k", []byte("a"), []byte("b"), 0) }, true},
		{func() (any, error) { return h.CompareAndSet(t.Context(), "k", []byte("a"), []byte("c"), 0) }, false},
		{func() (any, error) { return h.Delete(t.Context(), "k") }, true},
		{func() (any, error) { return h.Delete(t.Context(), "k") }, false},
	} {
		if got, err := c.write(); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%d: got %#v, %v, want %#v", i, got, err, c.want)
		}
	}

	if _, err := run("redis.call('INCR', KEYS[1]) error('no more')")(); err == nil || !strings.Contains(err.Error(), "no more") {
		t.Errorf("a script that fails: got %v, want its error", err)
	}
	if _, err := run("redis.call('INCR', KEYS[1]) return string.rep('x', 5000)")(); !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("a long result: got %v, want ErrUncertain", err)
	}

	if got := mustGet(t, h, "n"); got != "7" {
		t.Errorf("counted %s, want 7", got)
	}
}

// An applied write is not reported as refused, even if its reply is lost and its duplicate finds
// a newer holder.
func TestDuplicateThatFindsANewerHolder(t *testing.T) {
	_, r, f := newRepeater(t)
	h := holder(t, f, 33)
	mustSet(t, h, "k", "before")

	r.lose = func() bool {
		r.lose = nil
		if got := mustGet(t, holder(t, f, 34), "k"); got != "done" {
			t.Errorf("the newer holder reads %q", got)
		}
		return true
	}

	if err := h.Set(t.Context(), "k", []byte("done"), 0); err != nil {
		t.Errorf("got %v, want the success of the original", err)
	}
	if err := h.Set(t.Context(), "k", []byte("late"), 0); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("the next write: got %v, want ErrStale", err)
	}
}

// Duplicates have no effect, however late they arrive and whatever Redis has forgotten.
// This covers the request that raised the fence, writes from several handles, and
// requests that closed a version.
func TestLateDuplicates(t *testing.T) {
	rdb, r, f := newRepeater(t)
	a, b := holder(t, f, 33), holder(t, f, 33)
	incr := func(h *redisfence.Handle) {
		t.Helper()
		if _, err := h.Run(t.Context(), "return redis.call('INCR', KEYS[1])", []string{"n"}, nil); err != nil {
			t.Fatal(err)
		}
	}
	forget := func() {
		for _, key := range rdb.Keys(t.Context(), "fencelock:{accounts/42}#*").Val() {
			if ttl := rdb.PTTL(t.Context(), key).Val(); ttl <= 0 || ttl > time.Minute {
				t.Errorf("%s lives for %v, want a minute at most", key, ttl)
			}
			rdb.Del(t.Context(), key)
		}
	}

	done := 0
	for round := range 3 {
		for _, h := range []*redisfence.Handle{a, b, a} {
			incr(h)
			done++
		}

		for _, forgets := range []bool{false, true} {
			if forgets {
				forget()
			}
			for _, send := range r.sent {
				if _, err := send(); err != nil {
					t.Fatal(err)
				}
			}
			if got := mustGet(t, holder(t, f, 33), "n"); got != fmt.Sprint(done) {
				t.Fatalf("round %d, forgotten: %v: counted %s, want %d", round, forgets, got, done)
			}
		}
	}
}

// A write is refused because too few replicas are connected. A duplicate that arrives when
// they are back does not land after the holder's next write.
func TestDuplicateOfARefusedWrite(t *testing.T) {
	rdb := dial(t, servers.StartRedis(t).DSN("0"))
	r := &repeater{eval: viaGoRedis(rdb)}
	f := newFence(t, redisfence.Config{Eval: r.Eval})
	h := holder(t, f, 33)
	mustSet(t, h, "k", "before")

	rdb.ConfigSet(t.Context(), "min-replicas-to-write", "1")
	sent := len(r.sent)
	if err := h.Set(t.Context(), "k", []byte("refused"), 0); !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUncertain", err)
	}
	late := r.sent[sent]

	rdb.ConfigSet(t.Context(), "min-replicas-to-write", "0")
	forgetWriters()
	mustSet(t, h, "k", "acknowledged")

	if _, err := late(); err != nil {
		t.Fatal(err)
	}
	if got := mustGet(t, h, "k"); got != "acknowledged" {
		t.Errorf("k is %q: a refused write landed after a later one", got)
	}
}

// forgetWriters makes the next write come from a new writer, so Redis cannot tell from
// the number alone that an earlier one is outdated.
func forgetWriters() {
	runtime.GC()
	runtime.GC()
}

// Once Redis has forgotten an applied write, a duplicate of it may be refused.
func TestLateRefusalIsUncertain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for after, uncertain := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
			h := holder(t, newFence(t, redisfence.Config{Eval: func(context.Context, string, []string, []string) (any, error) {
				<-time.After(after)
				return []any{"stale", "34"}, nil
			}}), 33)
			err := h.Set(t.Context(), "k", nil, 0)
			if errors.Is(err, fencing.ErrUncertain) != uncertain || errors.Is(err, fencing.ErrStale) == uncertain {
				t.Errorf("refused after %v: got %v, want ErrUncertain: %v", after, err, uncertain)
			}
		}
	})
}

// serverError is an error as go-redis returns it.
type serverError string

func (e serverError) Error() string { return string(e) }
func (serverError) RedisError()     {}

// An error may come from a proxy, or be Redis's answer to a duplicate. It says nothing about the original request.
func TestServerErrorsAreUncertain(t *testing.T) {
	for _, text := range []string{
		"LOADING Redis is loading the dataset in memory", "CLUSTERDOWN The cluster is down", "ERR Connection timed out",
		"ERR max number of clients reached", "upstream failure", "ERR unknown command 'EVALSHA'", "NOPERM no permissions",
	} {
		h := holder(t, newFence(t, redisfence.Config{Eval: func(context.Context, string, []string, []string) (any, error) {
			return nil, serverError(text)
		}}), 33)
		if err := h.Set(t.Context(), "k", nil, 0); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("got %v, want ErrUncertain", err)
		}
	}
}

// Redis evicts what it remembers of a write before the duplicate arrives.
func TestDuplicateAfterAnEviction(t *testing.T) {
	rdb, r, f := newRepeater(t)
	h := holder(t, f, 33)
	mustSet(t, h, "n", "0")

	r.lose = func() bool {
		r.lose = nil
		rdb.Del(t.Context(), rdb.Keys(t.Context(), "fencelock:{accounts/42}#*").Val()...)
		return true
	}

	if _, err := h.Run(t.Context(), "return redis.call('INCR', KEYS[1])", []string{"n"}, nil); !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUncertain", err)
	}
	if got := mustGet(t, h, "n"); got != "1" {
		t.Errorf("counted %s, want 1", got)
	}
}

func TestRepeatedRepair(t *testing.T) {
	_, r, f := newRepeater(t)
	mustSet(t, holder(t, f, 99), "k", "v")
	r.lose = func() bool { return true }
	if err := f.Repair(t.Context(), guard, 99, 34); err != nil {
		t.Error(err)
	}
}

// Redis remembers each write for the full period, not just for what remains of the period of the writer's previous one.
func TestEachWriteRenewsItsNote(t *testing.T) {
	rdb := dial(t, servers.Redis(t))
	var note string
	eval := func(ctx context.Context, script string, keys, args []string) (any, error) {
		note = keys[2]
		rdb.Expire(ctx, note, time.Hour) // No write sets such a long time, so it marks an expiry that was kept.
		return viaGoRedis(rdb)(ctx, script, keys, args)
	}
	h := holder(t, newFence(t, redisfence.Config{Eval: eval}), 33)

	for i := range 10 {
		mustSet(t, h, "k", "v")
		if got := rdb.PTTL(t.Context(), note).Val(); got <= 0 || got > time.Minute {
			t.Fatalf("write %d: got a note that lives for %v, want a new expiry within a minute", i, got)
		}
	}
}
