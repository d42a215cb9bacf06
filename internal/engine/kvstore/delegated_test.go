package kvstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestDelegatedSequencerOfTheHolderWorks(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	s.hold() // another client waits
	mustPut(t, a.delegated(), "k", "1")
	if got, want := s.fence(), keys.FenceValueOf(a.token); got != want {
		t.Errorf("fence is %s, want %s", got, want)
	}
}

// The HTTP API has a new handle for each read.
func TestFirstDelegatedReadIsOneRequest(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	holder, waiter := s.lock(), s.hold()
	mustPut(t, holder.owned, "k", "1")
	faults := &grpcfault.Injector{}
	service := s.connect(faults)

	requests := faults.Set(grpcfault.All, grpcfault.Any, grpcfault.Pass)
	if got := mustGet(t, holder.delegatedTo(service), "k"); string(got.Value) != "1" || len(requests.Taken()) != 1 {
		t.Errorf("got %q in %d requests, want 1 in one", got.Value, len(requests.Taken()))
	}
	if got, err := waiter.delegatedTo(service).Get(s.ctx(), "k"); !errors.Is(err, fencing.ErrNotHeld) || got.Value != nil {
		t.Errorf("a waiter got %q and %v, want nothing and ErrNotHeld", got.Value, err)
	}
}

// Claims of other etcd clients contain no data. They are exclusive.
func TestDelegatedSequencerOfAForeignClaimWorks(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	resp, err := s.etcd.Put(t.Context(), s.space.Queue(guard)+"694d", "")
	if err != nil {
		t.Fatal(err)
	}
	mustPut(t, s.delegated(fencing.Token(resp.Header.Revision)), "k", "1")
}

// These tokens must be refused, and must not change the fence. Otherwise an invented huge
// number, or the token of a waiter, would lock out the holder.
func TestBareSequencersThatAreRefused(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	holder := s.lock()
	waiter := s.hold()
	canceled := s.hold()
	canceled.end()
	last := s.hold() // now the tokens above are history, not the latest revision

	for name, c := range map[string]struct {
		token fencing.Token
		want  error
	}{
		"a waiter that is alive":         {waiter.token, fencing.ErrNotHeld},
		"a waiter that was canceled":     {canceled.token, fencing.ErrNotHeld},
		"a revision that was no claim":   {canceled.token + 1, fencing.ErrNotIssued},
		"a revision that is yet to come": {last.token + 1000, fencing.ErrNotIssued},
		"the highest number there is":    {1<<63 - 1, fencing.ErrNotIssued},
		"a token of an earlier cluster":  {1, fencing.ErrStale},
	} {
		t.Run(name, func(t *testing.T) {
			for operation, operate := range operations() {
				if err := operate(t.Context(), s.delegated(c.token)); !errors.Is(err, c.want) {
					t.Errorf("%s: got %v, want %v", operation, err, c.want)
				}
			}
			if err := s.client.Check(t.Context(), fencing.Sequencer{Lock: guard, Token: c.token}); !errors.Is(err, c.want) {
				t.Errorf("check: got %v, want %v", err, c.want)
			}
			if got := s.fence(); got != "" {
				t.Errorf("the fence was moved to %s", got)
			}
		})
	}

	mustPut(t, holder.owned, "k", "1")
	if _, err := waiter.pose(nil).Put(t.Context(), "k", nil); !errors.Is(err, fencing.ErrNotHeld) {
		t.Errorf("a waiter that takes itself for the holder: got %v, want ErrNotHeld", err)
	}
}

// The revision of a claim on another lock is not a token of this one.
func TestTokenOfAnotherLockIsNotIssued(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	resp, err := s.etcd.Put(t.Context(), s.space.Claim("accounts/43", 1, 0), "")
	if err != nil {
		t.Fatal(err)
	}
	s.hold()

	if _, err := s.delegated(fencing.Token(resp.Header.Revision)).Get(t.Context(), "k"); !errors.Is(err, fencing.ErrNotIssued) {
		t.Errorf("got %v, want ErrNotIssued", err)
	}
}

func TestSharedClaimHasNoSequencer(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	shared := s.enqueue(keys.Shared)
	if _, err := shared.delegated().Get(t.Context(), "k"); !errors.Is(err, fencing.ErrNotIssued) {
		t.Errorf("alive: got %v, want ErrNotIssued", err)
	}

	shared.end()
	s.hold()
	if _, err := shared.delegated().Get(t.Context(), "k"); !errors.Is(err, fencing.ErrNotIssued) {
		t.Errorf("ended: got %v, want ErrNotIssued", err)
	}
}

// Once the history is compacted, an old token cannot be distinguished from one that was
// never issued. If there is a newer holder, the error still names it.
func TestCompactedToken(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	a.end()
	b := s.hold()
	if _, err := s.etcd.Compact(t.Context(), int64(b.token), clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}

	for _, token := range []fencing.Token{a.token, 1} {
		_, err := s.delegated(token).Get(t.Context(), "k")
		wantStale(t, err, token, b.token)
	}

	b.end()
	if _, err := s.delegated(a.token).Get(t.Context(), "k"); !errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrStale) {
		t.Errorf("nobody holds: got %v, want ErrNotHeld", err)
	}
}

// A service that was handed the sequencer can work until the holder's claim ends, no
// matter who waits behind it.
func TestDelegatedHandleWorksWhileTheClaimStands(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	service := a.delegated()
	mustPut(t, service, "k", "1")

	b := s.hold()
	mustPut(t, service, "k", "2")

	a.end()
	_, err := service.Put(t.Context(), "k", []byte("3"))
	wantStale(t, err, a.token, b.token)
	mustPut(t, b.delegated(), "k", "4")
}

func TestCheck(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	check := func(token fencing.Token) error {
		return s.client.Check(t.Context(), fencing.Sequencer{Lock: guard, Token: token})
	}

	if err := check(a.token); err != nil {
		t.Errorf("the holder's: %v", err)
	}

	a.end()
	if err := check(a.token); !errors.Is(err, fencing.ErrNotHeld) {
		t.Errorf("the one before: got %v, want ErrNotHeld", err)
	}

	b := s.hold()
	wantStale(t, check(a.token), a.token, b.token)
	if got := s.fence(); got != "" {
		t.Errorf("checking moved the fence to %s", got)
	}
}

// Invalid arguments are refused without a request.
func TestNewDelegatedRefusesBadInput(t *testing.T) {
	for name, c := range map[string]struct {
		seq  fencing.Sequencer
		want error
	}{
		"no sequencer": {fencing.Sequencer{}, fencing.ErrMissing},
		"no lock":      {fencing.Sequencer{Token: 1}, fencing.ErrInvalidName},
		"a bad lock":   {fencing.Sequencer{Lock: "a//b", Token: 1}, fencing.ErrInvalidName},
		"token 0":      {fencing.Sequencer{Lock: "a"}, fencing.ErrMalformed},
		"token -1":     {fencing.Sequencer{Lock: "a", Token: -1}, fencing.ErrMalformed},
	} {
		if _, err := kvstore.NewDelegated(&core.Core{}, c.seq); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}

	if _, err := client.New(client.Config{Namespace: "//"}); !errors.Is(err, fencing.ErrInvalidName) {
		t.Errorf("a bad namespace: got %v, want ErrInvalidName", err)
	}

	handle, err := kvstore.NewDelegated(&core.Core{}, fencing.Sequencer{Lock: "a", Token: 1})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := handle.Put(t.Context(), "", nil); !errors.Is(err, fencing.ErrInvalidName) {
		t.Errorf("an empty key: got %v, want ErrInvalidName", err)
	}
}

// After a service's first write, there are more writes than the writer's key can list, and the
// history is compacted. The service can still write.
func TestServiceWritesAfterACompaction(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	service, other := a.delegated(), a.delegated()
	mustPut(t, service, "k", "1")

	for range 17 {
		mustPut(t, other, "other", "x")
	}
	if _, err := s.etcd.Compact(t.Context(), s.revision()); err != nil {
		t.Fatal(err)
	}

	if _, err := service.Put(t.Context(), "k", []byte("2")); err != nil && !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("the first write after that: %v", err)
	}
	mustPut(t, service, "k", "3")
}

// When a hold is renewed for longer, its claim moves to another lease, and its key is put
// again.
func TestClaimMayBeRewritten(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()

	found, err := s.etcd.Get(t.Context(), a.key)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.etcd.Put(t.Context(), a.key, string(found.Kvs[0].Value)); err != nil {
		t.Fatal(err)
	}

	mustPut(t, a.delegated(), "k", "1")
}

// The holder writes before each of a service's attempts. The service gives up after the request
// timeout, and nothing that it has sent is ever applied.
func TestStarvedServiceGetsAConflict(t *testing.T) {
	t.Parallel()
	const timeout = 3 * time.Second
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	a := s.lock()
	service := a.delegatedTo(connect(t, faults, client.Config{Endpoints: s.cluster.Endpoints(), RequestTimeout: timeout}))
	attempts := faults.Set(grpcfault.All, grpcfault.Writes, func(r grpcfault.Request) error {
		if _, err := a.owned.Put(context.WithoutCancel(r.Ctx), "other", nil); err != nil {
			return err
		}
		return r.Send()
	})

	start := time.Now()
	_, err := service.Put(s.ctx(), "k", []byte("starved"))
	if !errors.Is(err, kv.ErrConflict) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrConflict", err)
	}
	if took := time.Since(start); took < timeout || took > 2*timeout { // the last attempt has a timeout of its own
		t.Errorf("it gave up after %v, want about %v", took, timeout)
	}
	if grpcfault.Land(t, s.etcd, attempts.Taken()...) || s.value("k") != "" {
		t.Errorf("k is %q, want nothing", s.value("k"))
	}

	faults.Clear()
	mustPut(t, service, "k", "1")
}

// A handle that has been idle does not rely on the fence's old revision, whose history may be gone by now.
func TestIdleServiceLooksUpTheFenceAgain(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	a := s.hold()
	faults := &grpcfault.Injector{}
	service, other := a.delegatedTo(s.connect(faults)), a.delegated()

	for i := range 3 {
		mustPut(t, other, "other", "x")
		service.AgeLookup()

		writes := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Pass)
		mustPut(t, service, "k", "v")
		if got := len(writes.Taken()); got != 1 {
			t.Errorf("put %d: got %d attempts, want 1", i, got)
		}
	}
}
