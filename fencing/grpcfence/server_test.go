package grpcfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/grpcfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

const guard = "accounts/42"

// incoming returns the context of a call with these sequencers.
func incoming(ctx context.Context, tokens ...string) context.Context {
	md := metadata.MD{}
	md.Append(grpcfence.MetadataKey, tokens...)
	return metadata.NewIncomingContext(ctx, md)
}

// named is a guard function that names one lock.
func named(lock string) grpcfence.Guard {
	return func(context.Context, string, any) string { return lock }
}

// call answers one unary call.
func call(ctx context.Context, fence grpcfence.Fence, handler func(context.Context) error) error {
	return callBehind(ctx, named(guard), fence, handler)
}

func callBehind(ctx context.Context, guard grpcfence.Guard, fence grpcfence.Fence, handler func(context.Context) error) error {
	_, err := grpcfence.UnaryServer(guard, fence)(ctx, nil, &grpc.UnaryServerInfo{FullMethod: unaryMethod},
		func(ctx context.Context, _ any) (any, error) { return nil, handler(ctx) })
	return err
}

func nothing(context.Context) error { return nil }

func wantCode(t *testing.T, err error, want codes.Code) {
	t.Helper()
	if got := status.Code(err); got != want {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
}

func TestServerAnswers(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	for _, c := range []struct {
		tokens []string
		code   codes.Code
		is     error
	}{
		{nil, codes.InvalidArgument, fencing.ErrMissing},
		{[]string{""}, codes.InvalidArgument, fencing.ErrMissing},
		{[]string{"33"}, codes.InvalidArgument, fencing.ErrMalformed},
		{[]string{"accounts/42#33", "accounts/42#34"}, codes.InvalidArgument, fencing.ErrMalformed},
		{[]string{"accounts/43#33"}, codes.FailedPrecondition, fencing.ErrWrongGuard},
		{[]string{"accounts/42#34", "accounts/42#34"}, codes.OK, nil},
		{[]string{"accounts/42#33"}, codes.FailedPrecondition, fencing.ErrStale},
	} {
		err := call(incoming(t.Context(), c.tokens...), fence, func(ctx context.Context) error {
			_, err := fencing.ForGuard(ctx, guard)
			return err
		})
		if status.Code(err) != c.code || !errors.Is(grpcfence.FromStatus(status.Convert(err).Err()), c.is) {
			t.Errorf("%q: got %v, want %v, %v", c.tokens, err, c.code, c.is)
		}
	}
}

// InHandler compares no tokens, but the interceptor still refuses missing, malformed and foreign sequencers.
func TestInHandlerRefusesWhatNoFenceAdmits(t *testing.T) {
	for token, code := range map[string]codes.Code{"": codes.InvalidArgument, "33": codes.InvalidArgument,
		"accounts/43#33": codes.FailedPrecondition, "accounts/42#33": codes.OK} {
		wantCode(t, call(incoming(t.Context(), token), grpcfence.InHandler{}, nothing), code)
	}
}

func TestUnguardedCalls(t *testing.T) {
	if err := callBehind(t.Context(), named(grpcfence.Unguarded), grpcfence.InHandler{}, nothing); err != nil {
		t.Errorf("unguarded: got %v, want it let through", err)
	}
	wantCode(t, callBehind(incoming(t.Context(), "accounts/42#33"), named(""), grpcfence.InHandler{}, nothing), codes.Internal)
}

func TestNilArguments(t *testing.T) {
	for name, f := range map[string]func(){
		"unary guard":  func() { grpcfence.UnaryServer(nil, grpcfence.InHandler{}) },
		"unary fence":  func() { grpcfence.UnaryServer(named(guard), nil) },
		"stream guard": func() { grpcfence.StreamServer(nil, grpcfence.InHandler{}) },
		"stream fence": func() { grpcfence.StreamServer(named(guard), nil) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("no %s: accepted", name)
				}
			}()
			f()
		}()
	}
}

// A newer call waits for the older handler. That handler writes and then fails, so its error is not reported as a refusal.
func TestNewerCallWaitsForOlderHandler(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	inside, order := make(chan struct{}), make(chan string, 2)
	older := make(chan error)
	go func() {
		older <- call(incoming(t.Context(), "accounts/42#33"), fence, func(ctx context.Context) error {
			close(inside)
			<-memfence.StopRequested(ctx)
			if err := ctx.Err(); err != nil {
				t.Errorf("the older handler's context has ended: %v", err)
			}
			order <- "older is done"
			return &fencing.StaleError{Guard: guard, Token: 33, Highest: 34}
		})
	}()
	<-inside

	if err := call(incoming(t.Context(), "accounts/42#34"), fence, func(context.Context) error {
		order <- "newer begins"
		return nil
	}); err != nil {
		t.Errorf("newer: %v", err)
	}

	if err := <-older; !errors.Is(err, fencing.ErrUncertain) || errors.Is(err, fencing.ErrStale) {
		t.Errorf("older: got %v, want ErrUncertain", err)
	}
	if first := <-order; first != "older is done" {
		t.Errorf("first came %q", first)
	}
}

func TestWhichFailuresCloseTheGuard(t *testing.T) {
	fail := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	for name, c := range map[string]struct {
		handler func(context.Context) error
		want    codes.Code
	}{
		"Unavailable":       {fail(status.Error(codes.Unavailable, "")), codes.Unavailable},
		"DeadlineExceeded":  {fail(status.Error(codes.DeadlineExceeded, "")), codes.Unavailable},
		"Canceled":          {fail(status.Error(codes.Canceled, "")), codes.Unavailable},
		"another's unknown": {fail(sent(grpcfence.ToStatus(fencing.ErrUncertain))), codes.Unavailable},
		"a panic":           {func(context.Context) error { panic("bug") }, codes.Unavailable},
		"another's refusal": {fail(sent(grpcfence.ToStatus(fencing.ErrStale))), codes.OK},
		"ErrUnavailable":    {fail(fencing.ErrUnavailable), codes.OK},
		"a busy backend":    {fail(sent(grpcfence.ToStatus(fencing.ErrUnavailable))), codes.OK},
		"Internal":          {fail(status.Error(codes.Internal, "")), codes.OK},
		"a plain error":     {fail(io.ErrUnexpectedEOF), codes.Unavailable},
		"NotFound":          {fail(status.Error(codes.NotFound, "")), codes.OK},
	} {
		t.Run(name, func(t *testing.T) {
			fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
			func() {
				defer func() { _ = recover() }()
				_ = call(incoming(t.Context(), guard+"#33"), fence, c.handler)
			}()
			wantCode(t, call(incoming(t.Context(), guard+"#34"), fence, nothing), c.want)
		})
	}
}

// countingFence admits every call, and counts those that have left.
type countingFence struct{ left int }

func (f *countingFence) Enter(ctx context.Context, _ string, _ fencing.Sequencer) (context.Context, func(), error) {
	return ctx, func() { f.left++ }, nil
}

// idleStream is a stream that has only a context.
type idleStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s idleStream) Context() context.Context { return s.ctx }

func TestHandlerThatPanicsLeavesTheFence(t *testing.T) {
	ctx := incoming(t.Context(), guard+"#33")
	for kind, serve := range map[string]func(grpcfence.Fence) error{
		"unary": func(fence grpcfence.Fence) error {
			return call(ctx, fence, func(context.Context) error { panic("bug") })
		},
		"stream": func(fence grpcfence.Fence) error {
			handler := func(any, grpc.ServerStream) error { panic("bug") }
			return grpcfence.StreamServer(named(guard), fence)(nil, idleStream{ctx: ctx}, &grpc.StreamServerInfo{}, handler)
		},
	} {
		t.Run(kind, func(t *testing.T) {
			var fence countingFence
			defer func() {
				if got := recover(); got != "bug" || fence.left != 1 {
					t.Errorf("recovered %v and left the fence %d times, want the handler's panic and once", got, fence.left)
				}
			}()
			_ = serve(&fence)
		})
	}
}

// A call is canceled when its caller hangs up or a newer holder arrives, unless it is a write behind a memfence.Fence.
func TestWhichCallsAreCanceled(t *testing.T) {
	const read = "/grpc.health.v1.Health/Watch"
	for _, c := range []struct {
		method, lock                   string
		inHandler, overtaken, canceled bool
	}{
		{method: read, lock: guard, canceled: true},
		{method: read, lock: guard, overtaken: true, canceled: true},
		{method: unaryMethod, lock: guard, inHandler: true, canceled: true},
		{method: unaryMethod, lock: grpcfence.Unguarded, canceled: true},
		{method: unaryMethod, lock: guard},
	} {
		synctest.Test(t, func(t *testing.T) {
			var fence grpcfence.Fence = memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
			if c.inHandler {
				fence = grpcfence.InHandler{}
			}
			ctx, hangUp := context.WithCancel(incoming(t.Context(), guard+"#33"))
			defer hangUp()

			_, err := grpcfence.UnaryServer(named(c.lock), fence)(ctx, nil, &grpc.UnaryServerInfo{FullMethod: c.method},
				func(ctx context.Context, _ any) (any, error) {
					if c.overtaken {
						_, _, _ = fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 34})
					} else {
						hangUp()
					}
					<-memfence.StopRequested(ctx)
					synctest.Wait()
					return nil, ctx.Err()
				})
			if (err != nil) != c.canceled {
				t.Errorf("%+v: got %v", c, err)
			}
		})
	}
}

// A handler whose context ends assumes that its caller has left, and returns what it has so far.
func TestCanceledReadIsNoSuccess(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
	info := &grpc.UnaryServerInfo{FullMethod: "/grpc.health.v1.Health/Watch"}
	_, err := grpcfence.UnaryServer(named(guard), fence)(incoming(t.Context(), guard+"#33"), nil, info,
		func(ctx context.Context, _ any) (any, error) {
			_, _, _ = fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 34})
			<-ctx.Done()
			return nil, nil
		})
	wantCode(t, err, codes.Aborted)
}

// A handler without the client interceptors passes on another service's status.
func TestRefusalOfAnotherService(t *testing.T) {
	err := call(incoming(t.Context(), "accounts/42#33"), grpcfence.InHandler{}, func(context.Context) error {
		return sent(grpcfence.ToStatus(fencing.ErrStale))
	})
	err = grpcfence.FromStatus(sent(err))
	if !errors.Is(err, fencing.ErrUncertain) || !strings.Contains(err.Error(), "stale") {
		t.Errorf("got %v, want ErrUncertain that names the cause", err)
	}
}

func TestWaitingCallGivesUp(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
	if _, _, err := fence.Enter(t.Context(), guard, fencing.Sequencer{Lock: guard, Token: 33}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(incoming(t.Context(), "accounts/42#34"), 1)
	defer cancel()
	wantCode(t, call(ctx, fence, nothing), codes.DeadlineExceeded)
}

// The fence's internal errors are not exposed to the caller.
func TestFenceThatCannotBeAsked(t *testing.T) {
	fence := memfence.New(memfence.Config{Verify: func(context.Context, fencing.Sequencer) error {
		return errors.New("password is hunter2")
	}})
	err := call(incoming(t.Context(), "accounts/42#34"), fence, nothing)
	wantCode(t, err, codes.Unavailable)
	if !errors.Is(err, fencing.ErrUnavailable) || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v, want ErrUnavailable and no more", err)
	}
}

// A backend's status reaches the caller as it does without the interceptors, and does not keep the next holder out.
func TestStatusOfABackendIsPassedOn(t *testing.T) {
	notFound, err := status.New(codes.NotFound, "no such account").WithDetails(&errdetails.ResourceInfo{ResourceName: "42"})
	if err != nil {
		t.Fatal(err)
	}
	backend := &store{unary: func(context.Context, []string) (string, error) { return "", notFound.Err() }}
	conn := backend.serve(t, named(guard), grpcfence.InHandler{})

	for _, passOn := range []func(error) error{
		func(err error) error { return err },
		func(err error) error { return fmt.Errorf("look up: %w", err) },
	} {
		fence := memfence.New(memfence.Config{Verify: memfence.Unverified, MaxWait: -1})
		got := status.Convert(call(incoming(t.Context(), guard+"#33"), fence, func(ctx context.Context) error {
			return passOn(conn.Invoke(ctx, unaryMethod, message(), message()))
		})).Proto()

		want := status.Convert(passOn(notFound.Err())).Proto()
		got.Message = strings.Replace(got.Message, "outcome unknown: ", "", 1) // added by the client interceptor
		if !proto.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		wantCode(t, call(incoming(t.Context(), guard+"#34"), fence, nothing), codes.OK)
	}
}
