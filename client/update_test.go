package client_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
)

func increment(_ context.Context, tx *client.Tx) error {
	old, err := tx.Get("n")
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(old))
	return tx.Put("n", []byte(strconv.Itoa(n+1)))
}

// counted returns the count that increment keeps in a record.
func counted(t testing.TB, etcd *clientv3.Client, lock string) int {
	t.Helper()
	record, err := kv.Peek(context.Background(), etcd, lock, "n", kv.Config{})
	if err != nil {
		t.Fatal(err)
	}
	n, _ := strconv.Atoi(string(record.Value))
	return n
}

// If no one else wants the lock, an update costs one commit, and the first one costs two.
func TestCostOfAnUpdate(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	unlock(t, hold(t, s, "warm"))
	for i, want := range []int64{2, 1, 1, 1} {
		before := revision(t, etcd)
		if err := s.Update(t.Context(), "orders", increment); err != nil {
			t.Fatal(err)
		}
		if got := revision(t, etcd) - before; got != want {
			t.Errorf("update %d made %d commits, want %d", i+1, got, want)
		}
	}
	if got := counted(t, etcd, "orders"); got != 4 {
		t.Errorf("counted %d, want 4", got)
	}
}

// Goroutines of several clients update, lock and write, and write for a holder. No update
// is lost.
func TestUpdatesAmidEverything(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	const clients, goroutines, rounds = 3, 4, 40
	var working sync.WaitGroup
	for range clients {
		c := member(t, cluster, "a")
		for g := range goroutines {
			working.Go(func() {
				for range rounds {
					if err := addOne(c, g); err != nil {
						t.Errorf("goroutine %d: %v", g, err)
					}
				}
			})
		}
	}
	working.Wait()
	if got, want := counted(t, etcd, "orders"), clients*goroutines*rounds; got != want {
		t.Errorf("counted %d, want %d", got, want)
	}
	awaitQueue(t, etcd, "orders", 0)
}

// addOne adds one to the count, in one of several ways.
func addOne(c *client.Client, way int) error {
	ctx := context.Background()
	if way < 2 {
		return c.Update(ctx, "orders", increment)
	}
	l, err := c.Lock(ctx, "orders")
	if err != nil {
		return err
	}
	defer l.Release()
	records := l.KV()
	if way == 3 { // like a service that works for the holder
		if records, err = c.KV(l.Sequencer()); err != nil {
			return err
		}
	}
	old, err := records.Get(ctx, "n")
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(old.Value))
	_, err = records.Put(ctx, "n", []byte(strconv.Itoa(n+1)))
	return err
}

// Requests and answers are lost, and some requests arrive late. Each update is applied
// once.
func TestUpdateIsAppliedOnce(t *testing.T) {
	f := newFaulty(t, 5*time.Second)
	held := hold(t, f, "busy") // a lock that is held is updated with a claim
	_ = held
	record := writesRecord("orders")
	for i := range 12 {
		trap := f.faults.set(1, record, []func(func() error, context.Context) error{pass, loseReply, loseUnsent, swallow}[i%4])
		if err := f.Update(t.Context(), "orders", increment); err != nil {
			t.Errorf("update %d: %v", i, err)
		}
		if land(t, f.etcd, receive(t, trap.Taken, "the commit")) {
			t.Errorf("update %d was applied again", i)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	f.faults.set(-1, record, func(send func() error, ctx context.Context) error {
		cancel()
		return swallow(send, ctx)
	})
	runs := 0
	err := f.Update(ctx, "orders", func(ctx context.Context, tx *client.Tx) error {
		runs++
		return increment(ctx, tx)
	})
	if !errors.Is(err, client.ErrUncertain) || runs != 1 {
		t.Errorf("update whose commit nobody answers: %v after %d runs, want ErrUncertain after one", err, runs)
	}
	f.faults.disarm()
	unlock(t, hold(t, f, "orders")) // this comes after the commit, which was still in flight
	if got := counted(t, f.etcd, "orders"); got != 13 {
		t.Errorf("counted %d, want 13", got)
	}
}

// If the function fails, nothing is written and the lock is free.
func TestUpdateThatFails(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
	no := errors.New("no")
	for _, fence := range []bool{false, true} {
		err := c.Update(t.Context(), "orders", func(ctx context.Context, tx *client.Tx) error {
			return errors.Join(increment(ctx, tx), no)
		})
		mustBe(t, "Update", err, no)
		if got := counted(t, etcd, "orders"); got != 0 {
			t.Errorf("counted %d, want nothing written", got)
		}
		awaitQueue(t, etcd, "orders", 0)
		if !fence {
			unlock(t, hold(t, c, "orders"))
		}
	}
	func() {
		defer func() { _ = recover() }()
		_ = c.Update(t.Context(), "orders", func(context.Context, *client.Tx) error { panic("no") })
	}()
	awaitQueue(t, etcd, "orders", 0)
}

// Two goroutines make the first reads of an update. The older read is answered last, and
// another client has written since: the function runs again.
func TestFirstReadsThatCross(t *testing.T) {
	cluster := oneMember(t)
	var f faults
	c, other := connect(t, client.Config{Etcd: f.client(t, cluster)}), member(t, cluster, "b")
	for _, c := range []*client.Client{other, c} { // so that there is a fence, and no count yet
		if err := c.Update(t.Context(), "orders", func(_ context.Context, tx *client.Tx) error { return tx.Put("another", nil) }); err != nil {
			t.Fatal(err)
		}
	}
	runs := 0
	err := c.Update(t.Context(), "orders", func(ctx context.Context, tx *client.Tx) error {
		if runs++; runs > 1 {
			return increment(ctx, tx)
		}
		read, answer, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		count := func(txn *pb.TxnRequest) bool { return strings.Contains(txn.String(), `/orders/@/n"`) }
		f.set(1, count, func(send func() error, _ context.Context) error {
			defer func() { <-answer }()
			defer close(read)
			return send()
		})
		f.set(-1, count, swallow) // copies of this read, made because its answer is late
		go func() { done <- increment(ctx, tx) }()
		<-read
		if err := other.Update(t.Context(), "orders", increment); err != nil {
			t.Error(err)
		}
		_, err := tx.Get("another")
		f.disarm()
		close(answer)
		return errors.Join(err, <-done)
	})
	if got := counted(t, cluster.Client(t), "orders"); err != nil || got != 2 {
		t.Errorf("%v, counted %d after %d runs, want 2", err, got, runs)
	}
}

// A record is deleted while the store is full, so the fence stays as it was. An update that
// has read the record runs again.
func TestUpdateSeesADeleteFromAFullStore(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	a, b := member(t, cluster, "a"), member(t, cluster, "b")
	for range 2 {
		if err := a.Update(t.Context(), "orders", increment); err != nil {
			t.Fatal(err)
		}
	}
	alarm := func(action pb.AlarmRequest_AlarmAction) {
		req := &pb.AlarmRequest{Action: action, MemberID: cluster.Members[0].ID(), Alarm: pb.AlarmType_NOSPACE}
		if _, err := pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(t.Context(), req); err != nil {
			t.Fatal(err)
		}
	}
	runs := 0
	err := a.Update(t.Context(), "orders", func(ctx context.Context, tx *client.Tx) error {
		err := increment(ctx, tx)
		if runs++; runs == 1 {
			l := hold(t, b, "orders")
			alarm(pb.AlarmRequest_ACTIVATE)
			if _, err := l.KV().Delete(t.Context(), "n"); err != nil {
				t.Error(err)
			}
			unlock(t, l)
			alarm(pb.AlarmRequest_DEACTIVATE)
		}
		return err
	})
	if got := counted(t, etcd, "orders"); err != nil || got != 1 {
		t.Errorf("%v, counted %d, want 1: the count had been deleted", err, got)
	}
}

// A Tx sees its own changes, and its lists are consistent.
func TestTxSeesItsOwnWrites(t *testing.T) {
	cluster := oneMember(t)
	c := member(t, cluster, "a")
	for range 2 { // with the lock, and without
		err := c.Update(t.Context(), "orders", func(_ context.Context, tx *client.Tx) error {
			old, err := tx.List("")
			for _, r := range old {
				err = errors.Join(err, tx.Delete(r.Key))
			}
			err = errors.Join(err, tx.Put("b", []byte("2")), tx.Put("a", []byte("1")), tx.Put("c", nil), tx.Delete("c"))
			mine, read := tx.Get("a")
			mine[0] = 'X' // a copy, like everything that is read
			list, listed := tx.List("")
			if listed == nil && (len(list) != 2 || string(list[0].Value) != "1" || string(list[1].Value) != "2") {
				t.Errorf("listed %+v, want a and b", list)
			}
			gone, got := tx.Get("c")
			if gone != nil {
				t.Errorf("c is %q, want it deleted", gone)
			}
			return errors.Join(err, read, listed, got, tx.Put("", nil))
		})
		mustBe(t, "Update with an empty key", err, client.ErrInvalidName)
		if err := c.Update(t.Context(), "orders", increment); err != nil {
			t.Fatal(err)
		}
	}
}

// The lock is broken while the function runs. Nothing is written.
func TestUpdateOfABrokenLock(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c, breaker := member(t, cluster, "a"), member(t, cluster, "b")
	err := c.Update(t.Context(), "orders", func(ctx context.Context, tx *client.Tx) error {
		if err := increment(ctx, tx); err != nil {
			return err
		}
		for _, claim := range queueOf(t, etcd, "orders") {
			if _, err := etcd.Delete(t.Context(), string(claim.Key)); err != nil {
				return err
			}
		}
		return c.Update(context.Background(), "other", increment)
	})
	mustBe(t, "Update", err, client.ErrLost)
	if got := counted(t, etcd, "orders"); got != 0 {
		t.Errorf("counted %d, want nothing written", got)
	}
	unlock(t, hold(t, breaker, "orders"))
	unlock(t, hold(t, c, "orders"))
}

// A released lock is free soon. For this client, it is free at once, and after Close for
// all.
func TestRelease(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "a")
	for range 20 {
		l := hold(t, c, "orders")
		l.Release()
		mustBe(t, "Err", l.Err(), client.ErrNotHeld)
		next, err := c.TryLock(t.Context(), "orders")
		if err != nil {
			t.Fatalf("TryLock after Release: %v", err)
		}
		next.Release()
		next.Release() // does nothing
		mustBe(t, "Unlock after Release", next.Unlock(t.Context()), client.ErrNotHeld)
	}
	awaitQueue(t, etcd, "orders", 0)
	before := revision(t, etcd)
	const rounds = 50
	for range rounds {
		hold(t, c, "orders").Release()
	}
	awaitQueue(t, etcd, "orders", 0)
	if got := revision(t, etcd) - before; got > rounds*5/4 {
		t.Errorf("%d commits for %d locks, each released, want about one each", got, rounds)
	}
	hold(t, c, "orders").Release()
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if got := queueOf(t, etcd, "orders"); len(got) != 0 {
		t.Errorf("queue %v after Close, want none", keysOf(got))
	}
}

// An update or a lock within an update of the same lock is refused before it does
// anything.
func TestUpdateWithinItself(t *testing.T) {
	cluster := oneMember(t)
	c := member(t, cluster, "a")
	for range 2 { // the first one takes the lock
		err := c.Update(t.Context(), "orders", func(ctx context.Context, tx *client.Tx) error {
			if err := increment(ctx, tx); err != nil {
				return err
			}
			return c.Update(ctx, "orders", increment)
		})
		mustBe(t, "Update", err, client.ErrReentrant)
	}
	if got := counted(t, cluster.Client(t), "orders"); got != 0 {
		t.Errorf("counted %d, want 0", got)
	}
}

func TestCloseEndsAnUpdate(t *testing.T) {
	cluster := oneMember(t)
	for _, first := range []bool{true, false} { // the first one takes the lock
		c := member(t, cluster, "a")
		closed := make(chan error, 1)
		err := c.Update(context.Background(), "orders", func(ctx context.Context, tx *client.Tx) error {
			if err := increment(ctx, tx); err != nil {
				return err
			}
			go func() { closed <- c.Close() }()
			<-ctx.Done()
			_, err := tx.Get("other")
			return err
		})
		mustBe(t, "Update", err, client.ErrClosed)
		if err := receive(t, closed, "Close"); err != nil {
			t.Error(err)
		}
		if first {
			if err := member(t, cluster, "b").Update(t.Context(), "orders", increment); err != nil {
				t.Fatal(err)
			}
		}
	}
	if got := counted(t, cluster.Client(t), "orders"); got != 1 {
		t.Errorf("counted %d, want 1", got)
	}
}

// The Tx can be used by the function and its goroutines until the function returns. If a
// change is refused, the update fails, even if the function ignores the error.
func TestUseOfATx(t *testing.T) {
	cluster := oneMember(t)
	c := member(t, cluster, "a")
	var leaked *client.Tx
	for range 2 { // the first one takes the lock
		err := c.Update(t.Context(), "orders", func(_ context.Context, tx *client.Tx) error {
			leaked = tx
			var writing sync.WaitGroup
			for i := range 50 {
				writing.Go(func() {
					if err := tx.Put(strconv.Itoa(i), []byte("x")); err != nil {
						t.Error(err)
					}
					_, _ = tx.Get("none") // refused in the first run: there is no fence yet
				})
			}
			writing.Wait()
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := leaked.Put("late", nil); err == nil {
		t.Error("a put after the end was taken")
	}
	err := c.Update(t.Context(), "orders", func(_ context.Context, tx *client.Tx) error {
		for i := range kv.MaxTxnOps + 1 {
			_ = tx.Put("more"+strconv.Itoa(i), nil)
		}
		return nil
	})
	if err == nil {
		t.Error("too many changes were taken")
	}
	if record, err := c.Peek(t.Context(), "orders", "more0"); err != nil || record.Found {
		t.Errorf("after the refusal: %+v, %v, want no record", record, err)
	}
	if record, err := c.Peek(t.Context(), "orders", "49"); err != nil || !record.Found {
		t.Errorf("what was written at once: %+v, %v", record, err)
	}
}
