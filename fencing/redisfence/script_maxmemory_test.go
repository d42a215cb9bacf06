package redisfence_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// A full Redis refuses to store more, but still allows reads and deletes, in whatever order a holder tries them.
// With a volatile-… policy, it evicts the fence's expiring keys between any two requests.
func TestFullRedis(t *testing.T) {
	for _, policy := range []string{"noeviction", "volatile-lru"} {
		t.Run(policy, func(t *testing.T) { testFullRedis(t, policy) })
	}
}

func testFullRedis(t *testing.T, policy string) {
	rdb := dial(t, servers.StartRedis(t, "--maxmemory-policy", policy).DSN("0"))
	ctx := t.Context()
	f := newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)})
	wantFull := func(t *testing.T, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "OOM") {
			t.Errorf("got %v, want OOM", err)
		}
	}

	steps := []func(*testing.T, *redisfence.Handle){
		func(t *testing.T, h *redisfence.Handle) {
			err := h.Set(ctx, "k", []byte("more"), 0)
			wantFull(t, err)
			if errors.Is(err, fencing.ErrUncertain) {
				t.Errorf("got %v, want a refusal", err)
			}
		},
		func(t *testing.T, h *redisfence.Handle) {
			_, err := h.Run(ctx, "return redis.call('APPEND', KEYS[1], 'more')", []string{"k"}, nil)
			wantFull(t, err)
		},
		func(t *testing.T, h *redisfence.Handle) {
			if got := mustGet(t, h, "k"); got != "v" {
				t.Errorf("k is %q, want v", got)
			}
		},
		func(t *testing.T, h *redisfence.Handle) {
			if deleted, err := h.Delete(ctx, "old"); !deleted || err != nil {
				t.Errorf("delete: got %v, %v, want true", deleted, err)
			}
		},
	}

	token := fencing.Token(0)
	for _, who := range []string{"this holder", "this holder after a pause", "another handle", "the next holder"} {
		t.Run(who, func(t *testing.T) {
			for first := range steps {
				token += 2
				h := holder(t, f, token)
				require.NoError(t, rdb.ConfigSet(ctx, "maxmemory", "0").Err())
				mustSet(t, h, "k", "v")
				mustSet(t, h, "old", "v")
				require.NoError(t, rdb.ConfigSet(ctx, "maxmemory", "1").Err())

				switch who {
				case "this holder after a pause":
					rdb.Del(ctx, "fencelock:{accounts/42}#") // as if the version had expired
				case "another handle":
					h = holder(t, f, token)
				case "the next holder":
					h = holder(t, f, token+1)
				}

				for i := range steps {
					steps[(first+i)%len(steps)](t, h)
				}
				if _, err := holder(t, f, h.Sequencer().Token-1).Delete(ctx, "k"); !errors.Is(err, fencing.ErrStale) {
					t.Errorf("the holder before: got %v, want ErrStale", err)
				}
			}
		})
	}

	// A new guard is refused: fences are never removed, so memory use would grow without bound.
	other, err := f.Open(fencing.NewContext(ctx, fencing.Sequencer{Lock: otherGuard, Token: 1}), otherGuard)
	require.NoError(t, err)
	wantFull(t, other.Advance(ctx))
}

// A write that has changed nothing in a full Redis is remembered like any other, so its duplicate is not applied later.
func TestDuplicateFromAFullRedis(t *testing.T) {
	rdb := dial(t, servers.StartRedis(t, "--maxmemory-policy", "noeviction").DSN("0"))
	r := &repeater{eval: viaGoRedis(rdb)}
	h := holder(t, newFence(t, redisfence.Config{Eval: r.Eval}), 33)
	mustSet(t, h, "k", "before")

	require.NoError(t, rdb.ConfigSet(t.Context(), "maxmemory", "1").Err())
	if swapped, err := h.CompareAndSet(t.Context(), "k", []byte("after"), []byte("declined"), 0); swapped || err != nil {
		t.Fatalf("got %v, %v, want false", swapped, err)
	}
	late := r.sent[len(r.sent)-1]

	require.NoError(t, rdb.ConfigSet(t.Context(), "maxmemory", "0").Err())
	forgetWriters()
	mustSet(t, h, "k", "after")

	_, err := late()
	require.NoError(t, err)
	if got := mustGet(t, h, "k"); got != "after" {
		t.Errorf("k is %q: a declined write landed after a later one", got)
	}
}

// Several processes of one holder empty a full Redis that keeps no version open.
func TestConcurrentDeletesFromAFullRedis(t *testing.T) {
	rdb := dial(t, servers.StartRedis(t, "--maxmemory-policy", "volatile-lru").DSN("0"))
	const processes, each = 8, 10
	first := holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)}), 33)
	for i := range processes * each {
		mustSet(t, first, fmt.Sprint(i), "v")
	}
	require.NoError(t, rdb.ConfigSet(t.Context(), "maxmemory", "1").Err())

	var deleters sync.WaitGroup
	for p := range processes {
		h := holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)}), 33)
		deleters.Go(func() {
			for i := range each {
				if deleted, err := h.Delete(t.Context(), fmt.Sprint(p*each+i)); !deleted || err != nil {
					t.Errorf("got %v, %v, want true", deleted, err)
				}
			}
		})
	}
	deleters.Wait()
}

func TestPolicyThatEvictsFencesIsRefused(t *testing.T) {
	rdb := dial(t, servers.StartRedis(t, "--maxmemory-policy", "allkeys-lru", "--maxmemory", "100mb").DSN("0"))
	err := holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)}), 33).Set(t.Context(), "k", nil, 0)
	if err == nil || errors.Is(err, fencing.ErrUncertain) || !strings.Contains(err.Error(), "noeviction") {
		t.Errorf("got %v, want a refusal that names the policy to use", err)
	}
	if keys := rdb.Keys(t.Context(), "*").Val(); len(keys) > 0 {
		t.Errorf("Redis holds %q, want nothing", keys)
	}
}

func TestPolicyDoesNotMatterWithoutALimit(t *testing.T) {
	rdb := dial(t, servers.StartRedis(t, "--maxmemory-policy", "allkeys-lru", "--maxmemory", "0").DSN("0"))
	if err := holder(t, newFence(t, redisfence.Config{Eval: viaGoRedis(rdb)}), 33).Set(t.Context(), "k", nil, 0); err != nil {
		t.Error(err)
	}
}

// The usual ACL for applications forbids INFO, which is the only way for a script to learn the policy.
func TestUnknownPolicyIsRefused(t *testing.T) {
	ctx := t.Context()
	server := servers.StartRedis(t, "--maxmemory", "100mb")
	admin := dial(t, server.DSN("0"))
	require.NoError(t, admin.Do(ctx, "ACL", "SETUSER", "app", "on", ">app", "~*", "+@all", "-@dangerous").Err())
	restricted := viaGoRedis(dial(t, "redis://app:app@"+server.Addr()))
	renamed := viaGoRedis(dial(t, servers.StartRedis(t, "--rename-command", "INFO", "HIDDEN").DSN("0")))

	wantRefusal := func(cfg redisfence.Config, token fencing.Token, cure string) {
		t.Helper()
		f := newFence(t, cfg)
		err := holder(t, f, token).Set(ctx, "k", nil, 0)
		if err == nil || errors.Is(err, fencing.ErrUncertain) || !strings.Contains(err.Error(), cure) {
			t.Errorf("token %v: got %v, want a refusal that names %s", token, err, cure)
		}
		if got := require.Must(f.Highest(ctx, guard))(t); got == token {
			t.Errorf("got a fence at %v, want it to stay below", got)
		}
	}

	for _, eval := range []redisfence.Eval{restricted, renamed} {
		wantRefusal(redisfence.Config{Eval: eval}, 33, "+info")
		mustSet(t, holder(t, newFence(t, redisfence.Config{Eval: eval, AssumeNoEviction: true}), 33), "k", "vouched for")
		wantRefusal(redisfence.Config{Eval: eval}, 34, "AssumeNoEviction")
	}

	require.NoError(t, admin.Do(ctx, "ACL", "SETUSER", "app", "+info").Err())
	mustSet(t, holder(t, newFence(t, redisfence.Config{Eval: restricted}), 34), "k", "allowed")

	require.NoError(t, admin.ConfigSet(ctx, "maxmemory-policy", "allkeys-lru").Err())
	wantRefusal(redisfence.Config{Eval: restricted, AssumeNoEviction: true}, 35, "use noeviction")
}
