package kvstore_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
)

// rights changes the permissions of user "u", once enableAuth has been called.
type rights struct {
	t    *testing.T
	root *clientv3.Client
}

// enableAuth turns authentication on. "u" can read and write all of fencelock's keys.
func enableAuth(t *testing.T, s *store) rights {
	t.Helper()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, user := range []string{"root", "u"} {
		must(s.etcd.UserAdd(s.ctx(), user, user))
		must(s.etcd.RoleAdd(s.ctx(), user))
		must(s.etcd.UserGrantRole(s.ctx(), user, user))
	}

	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(s.etcd.RoleGrantPermission(s.ctx(), "u", "fencelock/", clientv3.GetPrefixRangeEnd("fencelock/"), readWrite))
	must(s.etcd.AuthEnable(s.ctx()))
	return rights{t, connect(t, nil, s.login("root")).Etcd()}
}

// login returns the settings of a user whose password is its name.
func (s *store) login(user string) client.Config {
	return client.Config{Endpoints: s.cluster.Endpoints(), Username: user, Password: user}
}

// set changes the permissions of "u".
func (r rights) set(s *store, may clientv3.PermissionType) {
	r.t.Helper()
	if _, err := r.root.RoleGrantPermission(s.ctx(), "u", "fencelock/", clientv3.GetPrefixRangeEnd("fencelock/"), may); err != nil {
		r.t.Error(err)
	}
}

// dropAfter loses the next write, after a call to f.
func dropAfter(faults *grpcfault.Injector, f func()) *grpcfault.Rule {
	return faults.Set(1, grpcfault.Writes, func(r grpcfault.Request) error {
		f()
		return grpcfault.Drop(r)
	})
}

// The user loses the permission to write while the outcome of a write is unknown. The
// handle cannot rule out that the write is applied later. It reports this at once, to
// readers and writers, sends nothing, and continues when the permission is back.
func TestRefusedBarrierSaysSo(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	a := s.hold()
	rights := enableAuth(t, s)
	handle := a.delegatedTo(connect(t, faults, s.login("u")))
	mustPut(t, handle, "k", "0")

	held := dropAfter(faults, func() { rights.set(s, clientv3.PermissionType(clientv3.PermRead)) })
	start := time.Now()
	if _, err := handle.Put(t.Context(), "k", []byte("lost")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("the lost write: got %v, want ErrUncertain", err)
	}

	_, read := handle.Get(t.Context(), "k")
	_, write := handle.Put(t.Context(), "k", []byte("1"))
	for what, err := range map[string]error{"read": read, "write": write} {
		if !errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, fencing.ErrUncertain) ||
			!strings.Contains(err.Error(), "earlier write") {
			t.Errorf("a %s behind the barrier: got %v, want the refusal, and that nothing was done", what, err)
		}
	}
	if took := time.Since(start); took > 30*time.Second {
		t.Errorf("the refusals took %v, want them at once", took)
	}

	rights.set(s, clientv3.PermissionType(clientv3.PermReadWrite))
	mustPut(t, handle, "k", "acknowledged")
	if grpcfault.Land(t, rights.root, held.Taken()[0]) {
		t.Error("the lost write was applied after a later one")
	}
}

// A proxy sends a write twice, the user loses a right in between, and the handle gets only the denial.
func TestDeniedDuplicate(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		applied   bool // whether the first copy arrives
		forgotten bool // whether many writes and a compaction follow it
		left      clientv3.PermissionType
		want      error
	}{
		"applied":                   {true, false, clientv3.PermissionType(clientv3.PermRead), nil},
		"not applied":               {false, false, clientv3.PermissionType(clientv3.PermRead), rpctypes.ErrPermissionDenied},
		"applied, but not readable": {true, false, clientv3.PermissionType(clientv3.PermWrite), fencing.ErrUncertain},
		"applied, but forgotten":    {true, true, clientv3.PermissionType(clientv3.PermRead), fencing.ErrUncertain},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStore(t, 1)
			faults := &grpcfault.Injector{}
			a := s.hold()
			rights := enableAuth(t, s)
			c := connect(t, faults, s.login("u"))
			core.Of(c).Conn.SetHedging(false) // the client's own duplicate would make the write uncertain
			handle, other := a.delegatedTo(c), a.delegatedTo(connect(t, nil, s.login("root")))
			mustPut(t, handle, "k", "old")

			faults.Set(1, grpcfault.Writes, func(r grpcfault.Request) error {
				if tc.applied {
					_ = r.Send() // the value below shows whether it worked
				}
				if tc.forgotten {
					for range 40 {
						mustPut(t, other, "other", "x")
					}
					if _, err := rights.root.Compact(s.ctx(), mustGet(t, other, "other").Revision); err != nil {
						t.Error(err)
					}
				}
				rights.set(s, tc.left)
				return r.Send()
			})
			revision, err := handle.Put(t.Context(), "k", []byte("new"))
			if err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
				t.Errorf("got %v, want it to include the denial", err)
			}
			if !errors.Is(err, tc.want) || errors.Is(err, fencing.ErrUncertain) != errors.Is(tc.want, fencing.ErrUncertain) {
				t.Errorf("got %v, want %v", err, tc.want)
			}

			// A reader cannot put a barrier, so it may read only if the outcome is known.
			rights.set(s, clientv3.PermissionType(clientv3.PermRead))
			if errors.Is(tc.want, fencing.ErrUncertain) {
				if _, err := handle.Get(t.Context(), "k"); !errors.Is(err, fencing.ErrUnavailable) {
					t.Errorf("a read that cannot settle the write: got %v, want ErrUnavailable", err)
				}
				rights.set(s, clientv3.PermissionType(clientv3.PermReadWrite))
			}
			got := mustGet(t, handle, "k")
			if (string(got.Value) == "new") != tc.applied {
				t.Errorf("k is %q, want it to be new: %v", got.Value, tc.applied)
			}
			if err == nil && revision != got.Revision {
				t.Errorf("got revision %d, want %d", revision, got.Revision)
			}
		})
	}
}

// The barrier is refused, but the claim has ended. Now the write cannot be applied later,
// either.
func TestRefusedBarrierEndsWithTheClaim(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	a := s.hold()
	rights := enableAuth(t, s)
	handle := a.delegatedTo(connect(t, faults, s.login("u")))
	mustPut(t, handle, "k", "0")

	dropAfter(faults, func() {
		rights.set(s, clientv3.PermissionType(clientv3.PermRead))
		if _, err := rights.root.Delete(s.ctx(), a.key); err != nil {
			t.Error(err)
		}
	})
	if _, err := handle.Put(t.Context(), "k", []byte("lost")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("the lost write: got %v, want ErrUncertain", err)
	}

	if _, err := handle.Get(t.Context(), "k"); !errors.Is(err, fencing.ErrNotHeld) {
		t.Errorf("after the claim has ended: got %v, want ErrNotHeld", err)
	}
}

// Two reads each send a barrier for the same unanswered write. Before the slower barrier is answered,
// a second write goes unanswered. The late answer must not make the handle forget that second write.
func TestLateAnswerHidesNoLaterWrite(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	handle := s.hold().delegatedTo(s.connect(faults))
	mustPut(t, handle, "k", "old")

	// The first barrier waits until the second has been sent. The second waits until slow is closed.
	both, slow := make(chan struct{}), make(chan struct{})
	faults.Set(grpcfault.All, grpcfault.Writes, func(r grpcfault.Request) error {
		if r.N == 2 {
			close(both)
		}
		<-both
		if r.N >= 2 {
			<-slow
		}
		return r.Send()
	})

	putInVain := func() *grpcfault.Rule {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		lost := faults.Set(grpcfault.All, grpcfault.Puts(s.space.Record(guard, "k")), func(r grpcfault.Request) error {
			cancel()
			return grpcfault.Hang(r)
		})
		if _, err := handle.Put(ctx, "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("got %v, want ErrUncertain", err)
		}
		return lost
	}

	putInVain()
	read := make(chan struct{}, 2)
	for range 2 {
		go func() {
			defer func() { read <- struct{}{} }()
			mustGet(t, handle, "k")
		}()
	}

	<-read
	lost := putInVain()
	close(slow)
	<-read

	seen := string(mustGet(t, handle, "k").Value)
	grpcfault.Land(t, s.etcd, lost.Taken()...)
	if now := s.value("k"); now != seen {
		t.Errorf("a read returned %q, and then the earlier write was applied: %q", seen, now)
	}
}

// A full store refuses a service's write, but would apply a duplicate once there is room again.
// No read succeeds until the handle has made sure that no duplicate can be applied.
func TestNoReadPassesAWriteThatAFullStoreRefused(t *testing.T) {
	t.Parallel()
	for operation, write := range writes() {
		t.Run(operation, func(t *testing.T) {
			s := newStore(t, 1)
			faults := &grpcfault.Injector{}
			handle := s.hold().delegatedTo(s.connect(faults))
			mustPut(t, handle, "k", "old")
			s.cluster.SetFull(t, true)

			sent := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Pass)
			if err := write(t.Context(), handle); !errors.Is(err, fencing.ErrUncertain) {
				t.Fatalf("got %v, want ErrUncertain", err)
			}
			faults.Clear()
			for range 2 { // a barrier that is refused is not forgotten
				record, err := handle.Get(t.Context(), "k")
				if !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain) {
					t.Errorf("a read of the full store: got %q, %v; want ErrUnavailable", record.Value, err)
				}
			}

			s.cluster.SetFull(t, false)
			seen := mustGet(t, handle, "k").Value
			if grpcfault.Land(t, s.etcd, sent.Taken()...) {
				t.Errorf("the write was applied after a read that showed %q", seen)
			}
		})
	}
}

// etcd applies the write that takes the store over its quota, and answers that the store is full.
func TestDeleteThatFillsTheStoreIsNotRefused(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	held := s.hold()
	handle := held.delegatedTo(s.connect(faults))
	mustPut(t, handle, "k", "1")

	faults.Set(1, grpcfault.Puts(s.space.Fence(guard)), func(r grpcfault.Request) error {
		defer held.end()
		return cmp.Or(r.Send(), rpctypes.ErrGRPCNoSpace)
	})
	if _, err := handle.Delete(t.Context(), "k"); !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrNotHeld) {
		t.Errorf("got %v, want ErrUncertain, and no refusal", err)
	}
}

// Each abandoned write frees the handle for the next, and needs exactly one barrier.
func TestEveryAbandonedWriteGetsOneBarrier(t *testing.T) {
	t.Parallel()
	s := newStore(t, 1)
	faults := &grpcfault.Injector{}
	service := s.hold().delegatedTo(s.connect(faults))

	for i := range 3 {
		ctx, cancel := context.WithCancel(s.ctx())
		lost := dropAfter(faults, cancel)
		if _, err := service.Put(ctx, "k", nil); !errors.Is(err, fencing.ErrUncertain) {
			t.Fatalf("write %d: got %v, want %v", i, err, fencing.ErrUncertain)
		}

		barriers := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Pass)
		mustGet(t, service, "k")
		mustGet(t, service, "k")
		landed := grpcfault.Land(t, s.etcd, lost.Taken()...)
		if got := len(barriers.Taken()); got != 1 || landed {
			t.Errorf("write %d: got %d barriers, and a late write: %t; want 1, and false", i, got, landed)
		}
	}
}
