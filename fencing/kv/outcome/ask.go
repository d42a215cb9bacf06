package outcome

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fencelock/fencelock/fencing/panics"
)

const (
	// minPatience and maxPatience limit how long a member can take to answer.
	minPatience = 100 * time.Millisecond
	maxPatience = time.Second

	// maxAsked is how many members are asked at the same time.
	maxAsked = 4

	// askTime is how long to wait for one of them. If a leader dies, a member may keep a
	// request that was on its way to it.
	askTime = 2 * time.Second

	// firstPause and lastPause limit the pause between attempts that fail at once: short
	// enough not to matter in an election, long enough not to burden a member that
	// refuses.
	firstPause = 20 * time.Millisecond
	lastPause  = 320 * time.Millisecond
)

// answer is the answer of one member.
type answer[T any] struct {
	value T
	err   error
	n     int64 // this is the n-th member after the first one

	panicked error // a *panics.Error, if the attempt has panicked
}

// final reports whether no other member needs to be asked.
func (a answer[T]) final() bool { return a.err == nil || !Transient(a.err) && !byLearner(a.err) }

// Ask sends a request that can safely be sent several times: a read, or a write that is
// applied at most once. If no answer comes in time, Ask tries other members, too, and
// returns the first answer. From then on, the member that gave it is asked first. Ask
// returns when there is an answer, or when ctx ends. If an attempt in another goroutine panics
// before that, Ask panics in the caller's, which can recover.
func Ask[T any](ctx context.Context, m *Members, ask func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the attempts that are still under way
	generation := m.Generation()
	first, leave := context.WithCancel(ctx)
	defer leave()
	elsewhere := make(chan answer[T], 1)
	others := time.AfterFunc(m.patience(ctx), func() {
		elsewhere <- askOthers(ctx, m, generation, ask)
		leave()
	})
	// Usually the first member answers, and no other goroutine has to wake up.
	sent := time.Now()
	value, err := ask(m.attempt(first, generation, 0))
	a := answer[T]{value: value, err: err}
	if a.final() && first.Err() == nil {
		others.Stop()
		m.observe(time.Since(sent))
		return a.value, a.err
	}
	if others.Stop() {
		if !Pause(ctx, firstPause) {
			return a.value, a.err
		}
		a = orElse(a, askOthers(ctx, m, generation, ask))
	} else {
		a = orElse(a, <-elsewhere)
	}
	if a.panicked != nil {
		panic(a.panicked)
	}
	if a.final() && a.n > 0 {
		m.generation.CompareAndSwap(generation, generation+a.n)
	}
	return a.value, a.err
}

// orElse returns b, unless the error in a says more: for example, that a member refused
// the connection, and not only that time ran out.
func orElse[T any](a, b answer[T]) answer[T] {
	if b.err != nil && !b.final() && a.err != nil && ranOut(b.err) && !ranOut(a.err) {
		return a
	}
	return b
}

// askOthers asks one member after the other until one of them answers.
func askOthers[T any](ctx context.Context, m *Members, generation int64, ask func(context.Context) (T, error)) answer[T] {
	answers := make(chan answer[T], maxAsked)
	open, n, wait, pause := 0, int64(0), m.patience(ctx), firstPause
	var last answer[T]
	for {
		if open < maxAsked {
			open++
			n++
			go func(n int64) {
				ctx, cancel := context.WithTimeout(ctx, askTime)
				defer cancel()
				a := answer[T]{n: n}
				a.panicked = panics.Catch(func() error {
					a.value, a.err = ask(m.attempt(ctx, generation, n))
					return nil
				})
				answers <- a
			}(n)
		}
		timer := time.NewTimer(wait)
		select {
		case a := <-answers:
			timer.Stop()
			open--
			if last = orElse(last, a); a.final() || !Pause(ctx, pause) {
				return last
			}
			pause = min(2*pause, lastPause)
		case <-timer.C:
			wait = min(2*wait, maxPatience)
		}
	}
}

// ranOut reports whether an error only says that time ran out.
func ranOut(err error) bool {
	code := codeOf(err)
	return code == codes.DeadlineExceeded || code == codes.Canceled || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}
