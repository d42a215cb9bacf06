package recipe_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func goCandidate(s *client.Session, value []byte) <-chan result[*client.Lock] {
	return start(func() (*client.Lock, error) {
		return s.Acquire(context.Background(), "leader", client.Options{Value: value, Labels: keys.Election.Labels()})
	})
}

// observe follows an election until ctx ends. It returns the leaders, and the error at
// the end.
func observe(ctx context.Context, c *client.Client) (<-chan client.Claim, <-chan error) {
	seen, ended := make(chan client.Claim, 1000), make(chan error, 1)
	go func() {
		var last error
		for claim, err := range recipe.WatchLeader(ctx, c, "leader") {
			if err != nil {
				last = err
				continue
			}
			if claim.Token != 0 {
				seen <- claim
			}
		}
		ended <- last
	}()
	return seen, ended
}

func TestCandidatesLeadOneAtATime(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	reader := member(t, cluster, "reader")
	_, err := recipe.Leader(t.Context(), reader, "leader")
	mustBe(t, "Leader of nobody", err, recipe.ErrNoLeader)
	a, b := session(t, member(t, cluster, "a"), time.Minute), session(t, member(t, cluster, "b"), time.Minute)
	first := granted(t, goCandidate(a, []byte("at a")))
	next := goCandidate(b, []byte("at b"))
	awaitQueue(t, etcd, "leader", 2)
	checkLeader(t, reader, first, "a", "at a")
	notYet(t, next, "the second candidate")
	unlock(t, first) // resigns
	second := granted(t, next)
	checkLeader(t, reader, second, "b", "at b")
	if second.Token() <= first.Token() {
		t.Errorf("token %v after %v, want it higher", second.Token(), first.Token())
	}
	if _, err := second.KV().Put(t.Context(), "k", nil); err != nil {
		t.Errorf("put as the leader: %v", err)
	}
	third := goCandidate(a, nil)
	awaitQueue(t, etcd, "leader", 2)
	revoke(t, etcd, b) // the leader dies
	last := granted(t, third)
	checkLeader(t, reader, last, "a", "")
	receive(t, second.Done(), "Done of the dead leader")
	mustBe(t, "the dead leader", second.Err(), client.ErrLost)
	unlock(t, last)
	_, err = recipe.Leader(t.Context(), reader, "leader")
	mustBe(t, "Leader at last", err, recipe.ErrNoLeader)
	_, err = recipe.Leader(t.Context(), reader, "a//b")
	mustBe(t, "Leader of a bad name", err, client.ErrInvalidName)
}

func checkLeader(t *testing.T, c *client.Client, l *client.Lock, owner, value string) {
	t.Helper()
	claim, err := recipe.Leader(t.Context(), c, "leader")
	if err != nil || claim.Token != l.Token() || claim.Owner != owner || string(claim.Value) != value {
		t.Errorf("leader %+v, %v, want %s with token %v and value %q", claim, err, owner, l.Token(), value)
	}
}

// Candidates of one session do not queue locally. Each has a claim with its own value,
// even if that is empty.
func TestCandidatesOfOneSession(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	s := session(t, member(t, cluster, "a"), time.Minute)
	first := granted(t, goCandidate(s, []byte("one")))
	second, third := goCandidate(s, nil), goCandidate(s, []byte{})
	awaitQueue(t, etcd, "leader", 3)
	unlock(t, first)
	for range 2 {
		select {
		case g := <-second:
			unlock(t, g.handle)
		case g := <-third:
			unlock(t, g.handle)
		case <-time.After(limit):
			t.Fatal("no other candidate leads")
		}
	}
	awaitQueue(t, etcd, "leader", 0)
}

// Observe yields the current leader first, and then each change. It does not skip the
// last one.
func TestWatchLeader(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	a, b := session(t, member(t, cluster, "a"), time.Minute), session(t, member(t, cluster, "b"), time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	leader := granted(t, goCandidate(a, []byte("0")))
	seen, ended := observe(ctx, member(t, cluster, "observer"))
	expect := func(l *client.Lock, value string) {
		t.Helper()
		got := receive(t, seen, "the leader observed")
		if got.Token != l.Token() || string(got.Value) != value {
			t.Errorf("observed token %v with %q, want %v with %q", got.Token, got.Value, l.Token(), value)
		}
	}
	expect(leader, "0")
	for i := range 10 { // handed over to a waiting candidate
		next := goCandidate([]*client.Session{b, a}[i%2], []byte(fmt.Sprint(i+1)))
		awaitQueue(t, etcd, "leader", 2)
		unlock(t, leader)
		leader = granted(t, next)
		expect(leader, fmt.Sprint(i+1))
	}
	for i := range 5 { // there is no leader for a while, and candidates that do not lead come and go
		unlock(t, leader)
		leader = granted(t, goCandidate(a, []byte(fmt.Sprint("again ", i))))
		expect(leader, fmt.Sprint("again ", i))
		left, leave := context.WithCancel(t.Context())
		loser := start(func() (*client.Lock, error) {
			return b.Acquire(left, "leader", client.Options{Labels: keys.Election.Labels()})
		})
		awaitQueue(t, etcd, "leader", 2)
		leave()
		mustBe(t, "the candidate", receive(t, loser, "a candidate that leaves").err, context.Canceled)
		awaitQueue(t, etcd, "leader", 1)
	}
	if len(seen) != 0 {
		t.Errorf("observed %v more, want nothing", <-seen)
	}
	cancel()
	mustBe(t, "the end of Observe", receive(t, ended, "the end of Observe"), context.Canceled)
	unlock(t, leader)
}

// If the leader changes very often, Observe may skip some leaders, but not the last one.
// It never yields an older leader after a newer one.
func TestWatchLeaderSeesTheLastLeader(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	a, b := session(t, member(t, cluster, "a"), time.Minute), session(t, member(t, cluster, "b"), time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	seen, ended := observe(ctx, member(t, cluster, "observer"))
	var campaigning sync.WaitGroup
	for i := range 4 {
		campaigning.Go(func() {
			for range 25 {
				unlock(t, granted(t, goCandidate([]*client.Session{a, b}[i%2], nil)))
			}
		})
	}
	campaigning.Wait()
	last := granted(t, goCandidate(a, []byte("last")))
	var tokens []int64
	for tokens == nil || tokens[len(tokens)-1] != int64(last.Token()) {
		tokens = append(tokens, int64(receive(t, seen, "the last leader").Token))
	}
	t.Logf("observed %d leaders of 101", len(tokens))
	if !slices.IsSorted(tokens) {
		t.Errorf("observed %v, want tokens that rise", tokens)
	}
	cancel()
	receive(t, ended, "the end of Observe")
}

// Observe survives a compaction and a broken connection.
func TestWatchLeaderSurvivesCompactionAndLeavesNothing(t *testing.T) {
	cluster := oneMember(t)
	etcd := cluster.Client(t)
	c := member(t, cluster, "observer")
	s := session(t, member(t, cluster, "a"), time.Minute)
	first := granted(t, goCandidate(s, []byte("first")))
	for claim, err := range recipe.WatchLeader(t.Context(), c, "leader") {
		if err != nil {
			t.Fatal(err)
		}
		if string(claim.Value) == "second" {
			break
		}
		if _, err := etcd.Compact(t.Context(), revision(t, etcd), clientv3.WithCompactPhysical()); err != nil {
			t.Fatal(err)
		}
		unlock(t, first)
		first = granted(t, goCandidate(s, []byte("second")))
	}
	unlock(t, first) // it was being watched, too
	noWatchIsLeft(t)
}

// noWatchIsLeft waits until no watch of any etcd client in this process is open.
func noWatchIsLeft(t *testing.T) {
	t.Helper()
	eventually(t, limit, "no watch is left", func() bool {
		stacks := make([]byte, 1<<22)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "serveSubstream")
	})
}

func TestElectionEndsWithItsClient(t *testing.T) {
	cluster := oneMember(t)
	c := connect(t, client.Config{Endpoints: cluster.Endpoints()})
	leader := granted(t, goCandidate(session(t, member(t, cluster, "a"), time.Minute), nil))
	seen, ended := observe(t.Context(), c)
	if got := receive(t, seen, "the leader"); got.Token != leader.Token() {
		t.Errorf("observed %v, want %v", got.Token, leader.Token())
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
	mustBe(t, "Observe", receive(t, ended, "the end of Observe"), client.ErrClosed)
	_, err := recipe.Leader(t.Context(), c, "leader")
	mustBe(t, "Leader", err, client.ErrClosed)
	_, ended = observe(t.Context(), c)
	mustBe(t, "Observe after Close", receive(t, ended, "the end of Observe"), client.ErrClosed)
}

func TestWatchLeaderOfABadName(t *testing.T) {
	c := connect(t, client.Config{Endpoints: []string{"127.0.0.1:1"}})
	n := 0
	for _, err := range recipe.WatchLeader(t.Context(), c, "a//b") {
		n++
		if !errors.Is(err, client.ErrInvalidName) {
			t.Errorf("got %v, want ErrInvalidName", err)
		}
	}
	if n != 1 {
		t.Errorf("%d answers, want one error", n)
	}
}

// Lead campaigns again after a break, and after an outage that outlasts its session.
func TestLeadCampaignsAgain(t *testing.T) {
	t.Parallel()
	cluster := oneMember(t)
	c := connect(t, client.Config{Endpoints: cluster.Endpoints(), TTL: 3 * time.Second})
	ctx, cancel := context.WithCancel(bounded(t))
	terms, finish := make(chan *client.Lock), make(chan struct{})
	ended := goCall(func() error {
		return recipe.Lead(ctx, c, recipe.Election{Name: "scheduler"}, func(ctx context.Context, l *client.Lock) error {
			terms <- l
			<-ctx.Done()
			<-finish
			return ctx.Err()
		})
	})
	first := receive(t, terms, "the first term")
	require.NoError(t, c.Break(ctx, client.Claim{Lock: "scheduler", Token: first.Token()}, ""))
	receive(t, first.Done(), "the end of the first term")
	mustBe(t, "while its function runs", second(recipe.Leader(ctx, c, "scheduler")), recipe.ErrNoLeader)
	close(finish)

	next := receive(t, terms, "the term after the break")
	cluster.Stop(0)
	receive(t, next.Done(), "the end of that term")
	cluster.Restart(0)
	if last := receive(t, terms, "the term after the outage"); last.Token() <= next.Token() {
		t.Errorf("got token %v after %v", last.Token(), next.Token())
	}
	cancel()
	mustBe(t, "the end", receive(t, ended, "the end"), context.Canceled)
	mustBe(t, "after the end", second(recipe.Leader(bounded(t), c, "scheduler")), recipe.ErrNoLeader)
}

func TestWatchLeaderTellsWhenNobodyLeads(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "a")
	next, stop := iter.Pull2(recipe.WatchLeader(bounded(t), c, "leader"))
	defer stop()
	expect := func(when string, want fencing.Token) {
		t.Helper()
		if got, err, _ := next(); err != nil || got.Token != want {
			t.Fatalf("%s: got token %v, %v, want %v", when, got.Token, err, want)
		}
	}
	expect("before the first leader", 0)
	leader := hold(t, c, "leader")
	expect("during its term", leader.Token())
	unlock(t, leader)
	expect("after its term", 0)
}

// failures returns a client, and the errors that it logs at the level Error.
func failures(t *testing.T) (*client.Client, <-chan error) {
	logged := make(chan error, 100)
	collect := func(_ []string, a slog.Attr) slog.Attr {
		if err, ok := a.Value.Any().(error); ok {
			logged <- err
		}
		return a
	}
	log := slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{Level: slog.LevelError, ReplaceAttr: collect}))
	return connect(t, client.Config{Endpoints: oneMember(t).Endpoints(), RequestTimeout: limit, Logger: log}), logged
}

// A leader that ignores its context is replaced at its limit, and its call does not keep Lead from returning.
func TestLeaderThatHangsIsReplaced(t *testing.T) {
	t.Parallel()
	t.Run("until it is canceled", func(t *testing.T) { testLeaderThatHangs(t, context.Canceled) })
	t.Run("until its client is closed", func(t *testing.T) { testLeaderThatHangs(t, client.ErrClosed) })
}

func testLeaderThatHangs(t *testing.T, end error) {
	t.Parallel()
	c, logged := failures(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	terms := make(chan *client.Lock, 1)
	ended := goCall(func() error {
		return recipe.Lead(ctx, c, recipe.Election{Name: "scheduler", MaxSilence: time.Second}, func(_ context.Context, l *client.Lock) error {
			terms <- l
			<-t.Context().Done()
			return nil
		})
	})
	first := receive(t, terms, "the first term")
	unlock(t, hold(t, c, "scheduler"))
	mustBe(t, "the leader that hangs", first.Err(), client.ErrOverdue)
	mustBe(t, "the log", receive(t, logged, "the report of the failure"), client.ErrOverdue)
	if end == client.ErrClosed {
		mustBe(t, "Close", c.Close(), nil)
	} else {
		cancel()
	}
	mustBe(t, "Lead", receive(t, ended, "the end of Lead"), end)
}

// A leader that fails resigns, reports it, and campaigns again after a back-off.
func TestLeadRetriesAFunctionThatFails(t *testing.T) {
	t.Parallel()
	noDatabase := errors.New("no database")
	for name, fail := range map[string]func() error{
		"error": func() error { return noDatabase },
		"panic": func() error { panic(noDatabase) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, logged := failures(t)
			var first *client.Lock
			var failed time.Time
			ctx, stop := context.WithCancel(bounded(t))
			defer stop()
			err := recipe.Lead(ctx, c, recipe.Election{Name: "scheduler"}, func(_ context.Context, l *client.Lock) error {
				if first == nil {
					first, failed = l, time.Now()
					return fail()
				}
				if pause := time.Since(failed); pause < 500*time.Millisecond {
					t.Errorf("the next term began after %v, want at least 500ms", pause)
				}
				stop()
				return nil
			})
			mustBe(t, "Lead", err, context.Canceled)
			mustBe(t, "the first term", first.Err(), client.ErrNotHeld)
			if got := receive(t, logged, "the report of the failure"); !strings.Contains(got.Error(), "no database") {
				t.Errorf("the log has %v, want %v", got, noDatabase)
			}
			mustBe(t, "after the end", second(recipe.Leader(bounded(t), c, "scheduler")), recipe.ErrNoLeader)
		})
	}
}

func TestLeadReportsAPanicWhileItStops(t *testing.T) {
	t.Parallel()
	c, logged := failures(t)
	ctx, stop := context.WithCancel(bounded(t))
	defer stop()
	mustBe(t, "Lead", recipe.Lead(ctx, c, recipe.Election{Name: "scheduler"}, func(context.Context, *client.Lock) error {
		stop()
		panic("in the cleanup")
	}), context.Canceled)
	if got := receive(t, logged, "the report of the failure"); !strings.Contains(got.Error(), "in the cleanup") {
		t.Errorf("the log has %v, want the panic", got)
	}
}

func TestLeadEndsWithItsClient(t *testing.T) {
	t.Parallel()
	c := member(t, oneMember(t), "a")
	err := recipe.Lead(bounded(t), c, recipe.Election{Name: "scheduler"}, func(ctx context.Context, _ *client.Lock) error {
		_ = c.Close()
		return ctx.Err()
	})
	mustBe(t, "after Close", err, client.ErrClosed)
}
