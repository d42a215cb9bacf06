package adaptertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/work"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/objection"
)

// serviceModel is middleware without a network. Each field makes it wrong in one way.
type serviceModel struct {
	admitsEmpty      bool // an empty request bypasses the fence
	checksAtTheEnd   bool // it reads the whole request before it asks the fence
	leavesEarly      bool // it frees the guard before the handler runs
	cancelsForNewer  bool
	cancelsForCaller bool
	passesErrors     bool // the handler's error reaches the caller as it is
	neverSettles     bool
	alwaysSettles    bool // after any error
	waitsForCaller   bool // it never cuts a paused caller off
	hidesHangUp      bool // a request that is cut short looks complete
}

func (m serviceModel) startService(_ testing.TB, fence *memfence.Fence, guard string, handle ServiceHandler) ServiceCaller {
	return func(ctx context.Context, parts <-chan string) error {
		answer := make(chan error, 1)
		go func() { answer <- m.serve(ctx, parts, fence, guard, handle) }()
		select {
		case err := <-answer:
			return err
		case <-ctx.Done():
			return fencing.ErrUncertain
		}
	}
}

func (m serviceModel) serve(ctx context.Context, parts <-chan string, fence *memfence.Fence, guard string, handle ServiceHandler) error {
	next := func() (string, error) {
		select {
		case part, ok := <-parts:
			if ok {
				return part, nil
			}
		case <-ctx.Done():
			if !m.hidesHangUp {
				return "", io.ErrUnexpectedEOF
			}
		}
		return "", io.EOF
	}

	if m.admitsEmpty && len(parts) == 0 {
		return handle(ctx, next)
	}
	if m.checksAtTheEnd {
		all, _ := receiveAll(next)
		parts = completeRequest(all)
	}

	seq, err := fencing.ForGuard(ctx, guard)
	if err != nil {
		return err
	}
	held, leave, err := fence.Enter(ctx, guard, seq)
	if err != nil {
		return err
	}
	defer leave()

	caller := work.NewCaller(held)
	receive := func() (string, error) {
		var part string
		err := caller.Do(func() (err error) {
			part, err = next()
			return err
		})
		if err != nil {
			return "", err
		}
		return part, nil
	}

	handlerCtx := held
	switch {
	case m.leavesEarly:
		leave()
		handlerCtx = context.WithoutCancel(held)
	case m.cancelsForNewer:
		handlerCtx = work.From(held).Stop
	case m.cancelsForCaller:
		handlerCtx = ctx
	case m.waitsForCaller:
		receive = next
	}

	err = handle(handlerCtx, receive)
	if err == nil || m.passesErrors {
		return err
	}
	refused := errors.Is(err, fencing.ErrStale) || errors.Is(err, fencing.ErrNotHeld) || errors.Is(err, fencing.ErrMissing)
	if m.alwaysSettles || (!refused && !m.neverSettles) {
		memfence.MarkUncertain(held)
	}
	return errors.Join(fencing.ErrUncertain, fmt.Errorf("handler: %s", err.Error()))
}

// serviceObjections returns what each case of RunService finds wrong with m. Time is virtual.
func serviceObjections(t *testing.T, m serviceModel) map[string][]string {
	found := map[string][]string{}
	for _, c := range serviceCases() {
		synctest.Test(t, func(t *testing.T) {
			texts := objection.Collect(t, func(tb testing.TB) {
				c.check(serviceProbe{tb, Service{Start: m.startService}, 5 * time.Second})
			})
			if len(texts) > 0 {
				found[c.name] = texts
			}
		})
	}
	return found
}

func TestRightServicePasses(t *testing.T) {
	if got := serviceObjections(t, serviceModel{}); len(got) > 0 {
		t.Errorf("got objections: %q", got)
	}
}

// Every broken service is caught by its intended case, and every case catches at least one broken service.
func TestWrongServicesAreCaught(t *testing.T) {
	intended := map[string]bool{}
	for m, want := range map[serviceModel]string{
		{admitsEmpty: true}:      "an empty request is checked",
		{checksAtTheEnd: true}:   "a stream is refused before it ends",
		{leavesEarly: true}:      "a stream holds the guard until its paused caller is cut off",
		{waitsForCaller: true}:   "a stream holds the guard until its paused caller is cut off",
		{cancelsForNewer: true}:  "a newer holder does not cancel work",
		{cancelsForCaller: true}: "a caller that hangs up does not cancel work",
		{passesErrors: true}:     "a handler's error is not a refusal",
		{alwaysSettles: true}:    "a handler's error is not a refusal",
		{neverSettles: true}:     "an unknown outcome keeps the guard closed",
		{hidesHangUp: true}:      "a request that is cut short does not look complete",
	} {
		intended[want] = true
		if got := serviceObjections(t, m); len(got[want]) == 0 {
			t.Errorf("%+v: %q does not object; got %q", m, want, got)
		}
	}

	for _, c := range serviceCases() {
		if !intended[c.name] {
			t.Errorf("case %q has no wrong service", c.name)
		}
	}
}
