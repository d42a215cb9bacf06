package memfence_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// store is an in-process resource.
type store struct {
	fence *memfence.Fence
	mu    sync.Mutex
	data  map[string]string
}

func (s *store) Do(ctx context.Context, op fencingtest.Op) (string, error) {
	_, leave, err := s.fence.Enter(ctx, op.Guard, op.Sequencer)
	if err != nil {
		return "", err
	}
	defer leave()

	s.mu.Lock()
	defer s.mu.Unlock()
	place := op.Guard + " " + op.Key
	switch op.Kind {
	case fencingtest.Write:
		s.data[place] = op.Value
	case fencingtest.Delete:
		delete(s.data, place)
	case fencingtest.Read:
		return s.data[place], nil
	}
	return "", nil
}

func TestConformance(t *testing.T) {
	fencingtest.Run(t, fencingtest.Harness{
		Open: func(_ testing.TB, verify fencingtest.Verify) fencingtest.Resource {
			if verify == nil {
				verify = memfence.Unverified
			}
			return &store{fence: memfence.New(memfence.Config{Verify: verify}), data: map[string]string{}}
		},
		Without: map[fencingtest.Capability]string{
			fencingtest.Restarts: "the fence dies with the process, see the package comment",
			fencingtest.Texts:    "it takes a fencing.Sequencer",
		},
	})
}

const guard = "accounts/42"

func seq(token fencing.Token) fencing.Sequencer { return fencing.Sequencer{Lock: guard, Token: token} }

// visit is a piece of work that waits until the test lets it end.
type visit struct {
	held  context.Context
	leave func()
	err   error
	in    bool
}

// enter calls Enter in a goroutine, and returns once that call has finished or is blocked. It must
// run in a synctest bubble. After synctest.Wait, the visit's in field reports whether it was admitted.
func enter(ctx context.Context, f *memfence.Fence, token fencing.Token) *visit {
	v := &visit{}
	go func() {
		v.held, v.leave, v.err = f.Enter(ctx, guard, seq(token))
		v.in = v.err == nil
	}()
	synctest.Wait()
	return v
}

func TestNewerWaitsForOlderWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		a, b := enter(t.Context(), f, 33), enter(t.Context(), f, 33)
		if !a.in || !b.in {
			t.Fatalf("equal tokens: %v, %v, want both at work", a.err, b.err)
		}

		newer := enter(t.Context(), f, 34)
		a.leave()
		a.leave()
		synctest.Wait()
		if newer.in || newer.err != nil {
			t.Fatalf("newer is in (%v, %v) while older work goes on", newer.in, newer.err)
		}

		b.leave()
		synctest.Wait()
		if !newer.in {
			t.Fatalf("older work is done, and newer is not in: %v", newer.err)
		}
		newer.leave()
	})
}

// Once a newer token has been seen, no older one is admitted, and no waiting
// token overtakes a newer one.
func TestOlderIsRefusedWhileNewerWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		at := enter(t.Context(), f, 33)
		middle, newest := enter(t.Context(), f, 34), enter(t.Context(), f, 35)
		wantStale(t, enter(t.Context(), f, 33).err, 33, 35)

		at.leave()
		synctest.Wait()
		wantStale(t, middle.err, 34, 35)
		if !newest.in {
			t.Errorf("newest: %v, want it in", newest.err)
		}
		newest.leave()
	})
}

func isAskedToStop(v *visit) bool {
	select {
	case <-memfence.StopRequested(v.held):
		return true
	default:
		return false
	}
}

func TestWorkIsToldButNotCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		ctx, hangUp := context.WithTimeout(t.Context(), time.Hour)
		at := enter(ctx, f, 33)
		defer hangUp()

		enter(t.Context(), f, 33).leave()
		synctest.Wait()
		if isAskedToStop(at) {
			t.Error("overtaken with nobody waiting")
		}

		newer := enter(t.Context(), f, 34)
		if _, limited := at.held.Deadline(); !isAskedToStop(at) || at.held.Err() != nil || limited {
			t.Errorf("overtaken: %v, error: %v, deadline: %v; want it overtaken and no more", isAskedToStop(at), at.held.Err(), limited)
		}

		at.leave()
		synctest.Wait()
		if at.held.Err() == nil || isAskedToStop(newer) {
			t.Errorf("after leave, the context has %v and the newer work is overtaken: %v", at.held.Err(), isAskedToStop(newer))
		}
		newer.leave()
	})
}

func TestWorkIsToldThatItsCallerHasLeft(t *testing.T) {
	ctx, hangUp := context.WithCancel(t.Context())
	held, leave, err := memfence.New(memfence.Config{Verify: memfence.Unverified}).Enter(ctx, guard, seq(33))
	if err != nil {
		t.Fatal(err)
	}
	defer leave()

	hangUp()
	if !isAskedToStop(&visit{held: held}) || !isAskedToStop(&visit{held: ctx}) || held.Err() != nil {
		t.Errorf("want a request to stop, with and without a fence, and no cancellation; got %v", held.Err())
	}
}

// Work behind two guards keeps both closed, and is asked to stop by a newer holder of either.
func TestGuardSettlesAfterAnUnknownOutcome(t *testing.T) {
	for settle, want := range map[time.Duration]time.Duration{0: 30 * time.Second, time.Minute: time.Minute, -1: 0} {
		synctest.Test(t, func(t *testing.T) {
			outer := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: time.Hour, Settle: settle})
			first := enter(t.Context(), outer, 33)
			second := enter(first.held, memfence.New(memfence.Config{Verify: memfence.Unverified, Settle: -1}), 33)

			enter(t.Context(), outer, 34)
			if !isAskedToStop(second) {
				t.Error("the inner work is not asked to stop")
			}

			memfence.MarkUncertain(second.held)
			second.leave()
			first.leave()
			start := time.Now()
			if _, _, err := outer.Enter(t.Context(), guard, seq(34)); err != nil || time.Since(start) != want {
				t.Errorf("got %v after %v, want entry after %v", err, time.Since(start), want)
			}
		})
	}
}

func TestWorkThatNeverEndsAdmitsNoSuccessor(t *testing.T) {
	for maxWait, want := range map[time.Duration]time.Duration{0: 10 * time.Second, time.Minute: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			f := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: maxWait})
			defer enter(t.Context(), f, 33).leave()
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()

			for _, token := range []fencing.Token{34, 34, 35} {
				start := time.Now()
				if _, _, err := f.Enter(ctx, guard, seq(token)); !errors.Is(err, fencing.ErrUnavailable) || time.Since(start) != want {
					t.Errorf("%v: got %v after %v, want ErrUnavailable after %v", token, err, time.Since(start), want)
				}
			}
		})
	}
}

// A waiter that gives up still counts as seen: its token may already be in use elsewhere.
func TestGivingUpKeepsTheFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		at := enter(t.Context(), f, 33)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		start := time.Now()
		_, _, err := f.Enter(ctx, guard, seq(34))
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != time.Second {
			t.Errorf("got %v after %v, want DeadlineExceeded after 1s", err, time.Since(start))
		}

		wantStale(t, enter(t.Context(), f, 33).err, 33, 34)
		at.leave()
		if again := enter(t.Context(), f, 34); !again.in {
			t.Errorf("34 comes back: %v, want it in", again.err)
		}
	})
}

// A slow lock service does not delay callers whose token is known.
func TestVerifyIsAskedOutsideTheLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answer := make(chan error)
		f := memfence.New(memfence.Config{Verify: func(_ context.Context, s fencing.Sequencer) error {
			if s.Token == 33 {
				return nil
			}
			return <-answer
		}})
		enter(t.Context(), f, 33).leave()

		slow := enter(t.Context(), f, 34)
		if known := enter(t.Context(), f, 33); !known.in {
			t.Fatalf("known token: %v, want it in", known.err)
		} else {
			known.leave()
		}

		answer <- fencing.ErrUnavailable
		synctest.Wait()
		if !errors.Is(slow.err, fencing.ErrUnavailable) {
			t.Errorf("got %v, want what verify said", slow.err)
		}
		if still := enter(t.Context(), f, 33); !still.in {
			t.Errorf("33 after a refused 34: %v, want it in", still.err)
		}
	})
}

func wantStale(t *testing.T, err error, token, highest fencing.Token) {
	t.Helper()
	var got *fencing.StaleError
	want := fencing.StaleError{Guard: guard, Token: token, Highest: highest}
	if !errors.As(err, &got) || *got != want {
		t.Errorf("got %v, want %+v", err, want)
	}
}

// Every hand-over works like the first: the older work is asked to stop, and the newer holder waits until it has.
func TestSuccessiveHandOvers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified})
		older := enter(t.Context(), f, 33)

		for token := fencing.Token(34); token < 38; token++ {
			newer := enter(t.Context(), f, token)
			if asked := isAskedToStop(older); newer.in || !asked {
				t.Fatalf("%v: got entry %v and a request to stop %v, want false and true", token, newer.in, asked)
			}

			older.leave()
			synctest.Wait()
			if !newer.in {
				t.Fatalf("%v: got no entry (%v) after the older work, want entry", token, newer.err)
			}
			older = newer
		}
		older.leave()
	})
}

// Each unknown outcome closes the guard for the whole settling time. A success in between does not open it.
func TestEachUnknownOutcomeSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: time.Hour, Settle: time.Minute})
		for token := fencing.Token(33); token < 36; token++ {
			for range 2 {
				v := enter(t.Context(), f, token)
				time.Sleep(20 * time.Second)
				memfence.MarkUncertain(v.held)
				v.leave()
			}
			enter(t.Context(), f, token).leave()

			start := time.Now()
			_, leave, err := f.Enter(t.Context(), guard, seq(token+1))
			if took := time.Since(start); err != nil || took != time.Minute {
				t.Fatalf("%v: got %v after %v, want entry after a minute", token+1, err, took)
			}
			leave()
		}
	})
}

// The end of the settling time opens the guard only if no other work is running.
func TestSettlingEndsNoOtherWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: time.Hour})
		uncertain, running := enter(t.Context(), f, 33), enter(t.Context(), f, 33)
		memfence.MarkUncertain(uncertain.held)
		uncertain.leave()

		if _, _, err := f.Enter(t.Context(), guard, seq(34)); !errors.Is(err, fencing.ErrUnavailable) {
			t.Fatalf("beside older work: got %v, want ErrUnavailable", err)
		}

		running.leave()
		if again := enter(t.Context(), f, 34); !again.in {
			t.Errorf("after the older work: got no entry (%v), want entry", again.err)
		}
	})
}
