package adaptertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// Service describes middleware that fences a service, such as httpfence, to [RunService].
type Service struct {
	// Start serves handle behind fence and guard until the test ends, and returns a client.
	Start func(t testing.TB, fence *memfence.Fence, guard string, handle ServiceHandler) ServiceCaller

	// Unary indicates that a request is not sent until it is complete.
	Unary bool
}

// ServiceHandler handles one request. receive returns its next part, io.EOF after the last one,
// or the error that cut it short. The service reports the handler's error in its usual way.
type ServiceHandler func(ctx context.Context, receive func() (string, error)) error

// ServiceCaller makes one request that may write, with the sequencer in ctx, if there is one. It
// sends each part (a single word) as it arrives, and ends the request when parts is closed. It
// hangs up when ctx ends. It returns the error that a user of the middleware's client would see.
type ServiceCaller func(ctx context.Context, parts <-chan string) error

// RunService checks what a fence in front of a handler must do in addition to fencingtest.Run: the guard is
// released only when the older holder's work has ended, and a refusal means that no handler ran.
func RunService(t *testing.T, s Service) {
	t.Helper()
	for _, c := range serviceCases() {
		if c.streams && s.Unary {
			t.Logf("%s: not asked: the service is unary", c.name)
			continue
		}
		t.Run(c.name, func(t *testing.T) { c.check(serviceProbe{t, s, opTimeout / 4}) })
	}
}

// serviceCase is one check of RunService.
type serviceCase struct {
	name    string
	streams bool
	check   func(serviceProbe)
}

func serviceCases() []serviceCase {
	return []serviceCase{
		{"an empty request is checked", false, emptyRequest},
		{"a newer holder does not cancel work", false, func(p serviceProbe) { workOutlasts(p, false) }},
		{"a caller that hangs up does not cancel work", false, func(p serviceProbe) { workOutlasts(p, true) }},
		{"a handler's error is not a refusal", false, handlerError},
		{"an unknown outcome keeps the guard closed", false, unknownOutcome},
		{"a stream holds the guard until its paused caller is cut off", true, pausedStream},
		{"a stream is refused before it ends", true, refusedStream},
		{"a request that is cut short does not look complete", true, cutShort},
	}
}

// serviceWait is how long a newer holder waits at the fence. It is also how long a faulty service
// has to propagate a cancellation.
const serviceWait = 50 * time.Millisecond

type serviceProbe struct {
	testing.TB
	service Service
	timeout time.Duration // how long to wait for an event that must happen
}

func (p serviceProbe) startService(handle ServiceHandler) ServiceCaller {
	return p.startSettling(serviceWait, handle)
}

// startSettling is like startService, but the fence stays closed for settle after an unknown outcome.
func (p serviceProbe) startSettling(settle time.Duration, handle ServiceHandler) ServiceCaller {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: serviceWait, Settle: settle})
	return p.service.Start(p, fence, guard, handle)
}

// holder returns the context of the holder of token, and a function that makes it hang up.
func (p serviceProbe) holder(token fencing.Token) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(p.Context(), opTimeout)
	p.Cleanup(cancel)
	return fencing.NewContext(ctx, fencing.Sequencer{Lock: guard, Token: token}), cancel
}

// send makes a complete request as the holder of token.
func (p serviceProbe) send(call ServiceCaller, token fencing.Token, parts ...string) error {
	ctx, _ := p.holder(token)
	return call(ctx, completeRequest(parts...))
}

// want checks that err is want, and is not both a refusal and an unknown outcome.
func (p serviceProbe) want(what string, err, want error) {
	p.Helper()
	if !errors.Is(err, want) || errors.Is(err, fencing.ErrUncertain) != (want == fencing.ErrUncertain) {
		p.Errorf("%s: got %v, want %v", what, err, want)
	}
}

// await returns the next value of c.
func (p serviceProbe) await(what string, c <-chan error) error {
	p.Helper()
	select {
	case err := <-c:
		return err
	case <-time.After(p.timeout):
		p.Fatalf("waited in vain for %s", what)
		return nil
	}
}

// awaitAdmission checks that the holder of token is admitted, now that older work is about to end.
func (p serviceProbe) awaitAdmission(call ServiceCaller, token fencing.Token) {
	p.Helper()
	err := p.send(call, token)
	for end := time.Now().Add(p.timeout); errors.Is(err, fencing.ErrUnavailable) && time.Now().Before(end); {
		err = p.send(call, token)
	}
	p.want("the newer holder, after the older work", err, nil)
}

func completeRequest(parts ...string) <-chan string {
	c := make(chan string, len(parts))
	for _, part := range parts {
		c <- part
	}
	close(c)
	return c
}

func callInBackground(ctx context.Context, call ServiceCaller, parts <-chan string) <-chan error {
	answer := make(chan error, 1)
	go func() { answer <- call(ctx, parts) }()
	return answer
}

// receiveAll reads a request to its end.
func receiveAll(receive func() (string, error)) (all string, err error) {
	for {
		part, err := receive()
		if err == io.EOF {
			return all, nil
		} else if err != nil {
			return all, err
		}
		all += part
	}
}

func emptyRequest(p serviceProbe) {
	var runs atomic.Int32
	call := p.startService(func(_ context.Context, receive func() (string, error)) error {
		runs.Add(1)
		_, err := receiveAll(receive)
		return err
	})

	p.want("the holder", p.send(call, 34), nil)
	p.want("an older holder", p.send(call, 33), fencing.ErrStale)
	p.want("no sequencer", call(p.Context(), completeRequest()), fencing.ErrMissing)
	other := fencing.NewContext(p.Context(), fencing.Sequencer{Lock: otherGuard, Token: 35})
	p.want("the holder of another lock", call(other, completeRequest()), fencing.ErrWrongGuard)

	if got := runs.Load(); got != 1 {
		p.Errorf("the handler has run %d times, want once, for the holder", got)
	}
}

func workOutlasts(p serviceProbe, hangsUp bool) {
	working, finished := make(chan error, 1), make(chan error, 1)
	paused, resume := context.WithCancel(p.Context())
	defer resume()
	call := p.startService(func(ctx context.Context, receive func() (string, error)) error {
		all, err := receiveAll(receive)
		if all == "slow" {
			working <- nil
			<-paused.Done()
			finished <- ctx.Err()
		}
		return err
	})

	ctx, hangUp := p.holder(33)
	older := callInBackground(ctx, call, completeRequest("slow"))
	_ = p.await("the older holder's handler", working)
	if hangsUp {
		hangUp()
		p.want("the caller that hung up", p.await("its call to return", older), fencing.ErrUncertain)
	}

	p.want("the newer holder, during the older work", p.send(call, 34), fencing.ErrUnavailable)
	p.want("the older holder's next request", p.send(call, 33), fencing.ErrStale)

	resume()
	p.want("the context of the older work", p.await("the older work", finished), nil)
	if !hangsUp {
		p.want("the older holder, whose work was done", p.await("its answer", older), nil)
	}
	p.awaitAdmission(call, 34)
}

// handlerError checks a handler that fails in a second step, after it may have written.
func handlerError(p serviceProbe) {
	for _, failure := range []error{
		&fencing.StaleError{Guard: guard, Token: 33, Highest: 34},
		fencing.ErrNotHeld, fencing.ErrMissing, fencing.ErrUnavailable,
	} {
		call := p.startFailing(failure)
		err := p.send(call, 33, "debit")
		p.want(fmt.Sprintf("a handler that fails with %q", failure), err, fencing.ErrUncertain)
		if errors.Is(err, failure) || errors.Is(err, fencing.ErrStale) {
			p.Errorf("got %v, which also passes for %q", err, failure)
		}

		if failure != fencing.ErrUnavailable { // a proxy cannot tell this 503 from a timeout's
			p.awaitAdmission(call, 34)
		}
	}
}

// unknownOutcome checks a handler that gives up on a write that may still be running elsewhere.
func unknownOutcome(p serviceProbe) {
	for _, failure := range []error{
		fencing.ErrUncertain, context.DeadlineExceeded, context.Canceled, &net.OpError{Op: "read", Err: net.ErrClosed},
		errors.New("disk full"),
	} {
		call := p.startFailing(failure)
		p.want(fmt.Sprintf("a handler that fails with %q", failure), p.send(call, 33, "debit"), fencing.ErrUncertain)
		p.want("the same holder's next request", p.send(call, 33), nil)

		err := p.send(call, 34)
		p.want(fmt.Sprintf("the newer holder, after %q", failure), err, fencing.ErrUnavailable)
		if !strings.Contains(fmt.Sprint(err), "an older holder's write") {
			p.Errorf("got %v, want an error that says what the newer holder waits for", err)
		}
	}
}

// startFailing serves a handler that fails if its request has parts. The settling time outlasts the test.
func (p serviceProbe) startFailing(failure error) ServiceCaller {
	return p.startSettling(time.Hour, func(_ context.Context, receive func() (string, error)) error {
		if all, err := receiveAll(receive); all == "" {
			return err
		}
		return fmt.Errorf("second step: %w", failure)
	})
}

// startReceiver serves a handler that reports each part that it receives, and the end of a
// request that had parts. After such a request, it returns when finish is closed.
func (p serviceProbe) startReceiver(finish <-chan struct{}) (ServiceCaller, <-chan error) {
	received := make(chan error, 8)
	return p.startService(func(_ context.Context, receive func() (string, error)) error {
		_, err := receive()
		for err == nil {
			received <- nil
			if _, err = receive(); err != nil {
				received <- err
				<-finish
			}
		}
		if err == io.EOF {
			return nil
		}
		return err
	}), received
}

func pausedStream(p serviceProbe) {
	working, finish := context.WithCancel(p.Context())
	defer finish()
	call, received := p.startReceiver(working.Done())

	ctx, _ := p.holder(33)
	parts := make(chan string, 1)
	older := callInBackground(ctx, call, parts)
	for range 2 {
		parts <- "part"
		p.want("a part of an open stream", p.await("the handler to receive it", received), nil)
	}

	p.want("the newer holder, while the stream is open", p.send(call, 34), fencing.ErrUnavailable)
	if err := p.await("the paused caller to be cut off", received); err == nil || err == io.EOF {
		p.Errorf("from an overtaken caller that is paused, the handler received %v, want an error", err)
	}

	finish()
	p.awaitAdmission(call, 34)
	close(parts)
	p.want("the older holder, when it resumes", p.await("its answer", older), fencing.ErrUncertain)
}

func refusedStream(p serviceProbe) {
	call, _ := p.startReceiver(p.Context().Done())
	p.want("the holder", p.send(call, 34), nil)

	ctx, _ := p.holder(33)
	parts := make(chan string, 1)
	defer close(parts)
	parts <- "part"
	p.want("an older holder's open stream", p.await("its refusal", callInBackground(ctx, call, parts)), fencing.ErrStale)
}

func cutShort(p serviceProbe) {
	call, received := p.startReceiver(p.Context().Done())
	ctx, hangUp := p.holder(33)
	parts := make(chan string, 1)
	parts <- "half"
	answer := callInBackground(ctx, call, parts)
	p.want("the first part", p.await("the handler to receive it", received), nil)

	hangUp()
	if err := p.await("the handler to notice", received); err == nil || err == io.EOF {
		p.Errorf("after the caller hung up, the handler received %v, want an error", err)
	}
	if err := p.await("the call to return", answer); !errors.Is(err, fencing.ErrUncertain) {
		p.Errorf("the caller that hung up: got %v, want %v", err, fencing.ErrUncertain)
	}
}
