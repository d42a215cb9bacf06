package sessiontxn_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The lease ends while a write is in flight. The seal's history shows whether the write
// had been applied before that.
func TestLeaseEndsUnderWay(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	for name, c := range map[string]struct {
		landed, compacted bool
		err               error
	}{
		"landed":     {landed: true},
		"not landed": {err: sessiontxn.ErrSessionEnded},
		"compacted":  {landed: true, compacted: true, err: sessiontxn.ErrUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			s.inject(grpcfault.Before(func(r grpcfault.Request) {
				if c.landed {
					s.land(r.Txn)
				}
				s.revoke()
				if c.compacted {
					s.compact()
				}
			}))

			w := put(t.Name())
			s.Hand(w)
			awaitWrite(t, w)

			if !errors.Is(w.Err, c.err) || w.Applied != (c.err == nil) {
				t.Errorf("told applied = %t, %v; want %v", w.Applied, w.Err, c.err)
			}
			if got := s.version(t.Name()) == 1; got != c.landed {
				t.Errorf("landed = %t, want %t", got, c.landed)
			}
			s.wantOver(lease.ErrGone)
		})
	}
}

// Somebody deletes all keys of the lock where the seal is, whether or not a write has just
// been applied. The session continues, and each write is applied once.
func TestSealIsDeletedByHand(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	for name, landed := range map[string]bool{"landed": true, "not landed": false} {
		t.Run(name, func(t *testing.T) {
			s := newSession(t, cluster)
			s.inject(grpcfault.Before(func(r grpcfault.Request) {
				if landed {
					s.land(r.Txn)
				}
				if _, err := s.etcd.Delete(bounded(t), "fencelock/lock/"+t.Name()+"/", clientv3.WithPrefix()); err != nil {
					t.Error(err)
				}
			}))

			for i := range 3 {
				w := put(fmt.Sprint(t.Name(), i))
				s.Hand(w)
				s.wantOutcome(w, true, nil)
			}
			if len(s.over) > 0 {
				t.Errorf("the session is over: %v", <-s.over)
			}
		})
	}
}

// Somebody deletes the seal, but not the mark that an earlier write has left under it. That is no sign of a clone.
func TestSealIsDeletedWithoutItsMark(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	never := clientv3.Compare(clientv3.Version("a"), ">", 0)
	refused := sessiontxn.NewWrite(sessiontxn.Request{Locks: []string{"a"}, If: []clientv3.Cmp{never}})
	s.Hand(refused)
	awaitWrite(t, refused)

	found := require.Must(s.etcd.Get(bounded(t), "fencelock/lock/", clientv3.WithPrefix()))(t).Kvs
	if len(found) != 2 {
		t.Fatalf("found %v, want the seal and a mark", found)
	}
	require.Must(s.etcd.Delete(bounded(t), string(found[0].Key)))(t)

	w := put("b")
	s.Hand(w)
	s.wantOutcome(w, true, nil)
	if len(s.over) > 0 {
		t.Errorf("the session is over: %v", <-s.over)
	}
}

// Without its seal and the seal's history, a session is over. The reason does not blame the
// lease, which still exists.
func TestSealAndHistoryAreGone(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	if _, err := s.etcd.Delete(bounded(t), "fencelock/lock/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	s.compact()

	w := put("a")
	s.Hand(w)
	awaitWrite(t, w)
	s.wantOver(sessiontxn.ErrSealLost)
}

// wantOver checks the reason that the committer gave when it found that the session was
// over.
func (s *session) wantOver(want error) {
	s.t.Helper()
	select {
	case why := <-s.over:
		if !errors.Is(why, want) {
			s.t.Errorf("the session is over because %v, want %v", why, want)
		}
	default:
		s.t.Errorf("the session goes on, want %v", want)
	}
}

func (s *session) compact() {
	s.t.Helper()
	resp, err := s.etcd.Put(bounded(s.t), "any", "")
	if err == nil {
		_, err = s.etcd.Compact(bounded(s.t), resp.Header.Revision)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// Two copies of a machine write under one session. The second one notices this, and its
// write is not applied.
func TestCopyIsNoticed(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	before := put("before")
	s.Hand(before)
	s.wantOutcome(before, true, nil)

	over := make(chan error, 10)
	other := s.Copy(func(why error) { over <- why })
	if seal, err := s.ReadSeal(t.Context()); seal != sessiontxn.SealOwn || err != nil {
		t.Errorf("before the other writes: got %v, %v; want SealOwn", seal, err)
	}

	first, second := put("first"), put("second")
	if err := other.Do(t.Context(), first); err != nil || !first.Applied {
		t.Fatalf("the first write of the copy: %v", err)
	}
	if seal, err := s.ReadSeal(t.Context()); seal != sessiontxn.SealCloned || err != nil {
		t.Errorf("when the other has written: got %v, %v; want SealCloned", seal, err)
	}

	s.Hand(second)
	s.wantOutcome(second, false, sessiontxn.ErrSessionEnded)
	s.wantOver(sessiontxn.ErrSessionCloned)
	if len(over) > 0 {
		t.Errorf("the session that goes on is over, too: %v", <-over)
	}
}

// alarm raises or clears the alarm that marks the store as full.
func (s *session) alarm(full bool) {
	s.t.Helper()
	req := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE}
	if full {
		req.Action = pb.AlarmRequest_ACTIVATE
	}
	if _, err := pb.NewMaintenanceClient(s.etcd.ActiveConnection()).Alarm(bounded(s.t), req); err != nil {
		s.t.Fatal(err)
	}
}

// fills makes the next transaction fill the store: etcd applies it, and reports that
// there is no space.
func (s *session) fills(and func()) {
	s.faults.Set(1, grpcfault.Any, func(r grpcfault.Request) error {
		_ = r.Send()
		s.alarm(true)
		and()
		return rpctypes.ErrGRPCNoSpace
	})
}

// Claims can be deleted from a full store. When there is space again, the session
// continues.
func TestFullStore(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	claim, last := put("claim"), put("last")
	s.Hand(claim)
	s.wantOutcome(claim, true, nil)

	s.fills(func() {})
	s.Hand(last)
	s.wantOutcome(last, true, nil)

	refused := put("refused")
	end := sessiontxn.NewDelete("claim", "claim", fencing.Token(claim.Revision), nil)
	s.together(grpcfault.Pass, func() {
		s.Hand(refused)
		s.Hand(end)
	})
	s.wantOutcome(refused, false, rpctypes.ErrNoSpace)
	awaitWrite(t, end)
	if !end.Applied || s.version("claim") != 0 {
		t.Errorf("the end of a claim: applied = %t, %v", end.Applied, end.Err)
	}

	s.alarm(false)
	next := put("next")
	s.Hand(next)
	s.wantOutcome(next, true, nil)
	if len(s.over) > 0 {
		t.Errorf("the session is over: %v", <-s.over)
	}
}

// In a full store, the seal is deleted. Duplicates of earlier requests arrive later,
// including those that put the seal, and change nothing.
func TestNothingLandsOnceItsSealIsDeleted(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	sent := s.inject(grpcfault.Pass)
	for round := range 3 {
		w, refused := put(fmt.Sprint("w", round)), put("refused")
		s.Hand(w)
		s.wantOutcome(w, true, nil)

		s.alarm(true)
		s.Hand(refused)
		s.wantOutcome(refused, false, rpctypes.ErrNoSpace)

		s.alarm(false)
		s.land(sent.Taken()...)
		s.wantOutcome(w, true, nil)
	}

	if len(s.over) > 0 {
		t.Errorf("the session is over: %v", <-s.over)
	}
}

// Somebody deletes the seal, and a late duplicate of the request that created it creates it again.
// The session does not mistake that for the write of another process, and carries on.
func TestLateDuplicateRecreatesADeletedSeal(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	deleteSeal := func() {
		_, err := s.etcd.Delete(bounded(t), "fencelock/lock/", clientv3.WithPrefix())
		require.NoError(t, err)
	}

	sent := s.inject(grpcfault.Pass)
	deleteSeal() // so that the rule sees the creation of a seal
	before := put("before")
	s.Hand(before)
	s.wantOutcome(before, true, nil)

	deleteSeal()
	if !s.land(sent.Taken()...) {
		t.Fatal("no duplicate has created the seal again")
	}
	if seal, err := s.ReadSeal(t.Context()); seal != sessiontxn.SealGone || err != nil {
		t.Errorf("got %v, %v; want SealGone", seal, err)
	}

	after := put("after")
	s.Hand(after)
	s.wantOutcome(after, true, nil)

	s.land(sent.Taken()...)
	s.wantOutcome(before, true, nil)
	s.wantOutcome(after, true, nil)
	if len(s.over) > 0 {
		t.Errorf("the session is over: %v", <-s.over)
	}
}

// The lease ends right after the write that has filled the store. That write was applied.
func TestLeaseEndsWithAFullStore(t *testing.T) {
	t.Parallel()
	s := newSession(t, clustertest.Start(t, 1))
	s.fills(s.revoke)

	last := put("last")
	s.Hand(last)
	awaitWrite(t, last)

	if s.version("last") != 1 {
		t.Fatal("the write has not landed")
	}
	if !last.Applied && !errors.Is(last.Err, sessiontxn.ErrUnknown) {
		t.Errorf("told %v, and it has landed", last.Err)
	}
}

// A member adds the user to the seal's value. The committer still finds its own transaction in it.
func TestLostAnswerWithAStampedSeal(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	etcd := members.Client(t)
	do := func(_ any, err error) { require.NoError(t, err) }
	do(etcd.UserAdd(bounded(t), "root", "secret"))
	do(etcd.UserGrantRole(bounded(t), "root", "root"))
	do(etcd.AuthEnable(bounded(t)))
	s := newSessionWith(t, clientv3.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"})

	s.faults.Set(1, grpcfault.Any, grpcfault.LoseAnswer)
	lost := put("lost")
	s.Hand(lost)
	s.wantOutcome(lost, true, nil)

	seal, err := s.etcd.Get(bounded(t), space.Seal("lock/"+t.Name(), int64(s.lease)), clientv3.WithPrefix())
	require.NoError(t, err)
	if got := string(seal.Kvs[0].Value); !strings.HasSuffix(got, "@root") {
		t.Errorf("got the seal %q, want it to name root", got)
	}

	s.inject(grpcfault.Before(func(r grpcfault.Request) { // only the seal's history tells
		s.land(r.Txn)
		s.revoke()
	}))
	last := put("last")
	s.Hand(last)
	s.wantOutcome(last, true, nil)
}
