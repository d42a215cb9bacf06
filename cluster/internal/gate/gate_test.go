package gate

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/admission"
)

// call sends a request that takes d through g, and returns a channel with the result.
func call(g *Gate, ctx context.Context, d time.Duration) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := g.Unary(ctx, nil, nil, func(ctx context.Context, _ any) (any, error) {
			select {
			case <-time.After(d):
				return nil, nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		done <- err
	}()
	return done
}

type fakeStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s fakeStream) Context() context.Context { return s.ctx }

// stream opens a stream through g that lasts until its context ends.
func stream(g *Gate, ctx context.Context) <-chan error {
	done := make(chan error, 1)
	go func() {
		done <- g.Stream(nil, fakeStream{ctx: ctx}, nil, func(_ any, ss grpc.ServerStream) error {
			<-ss.Context().Done()
			return ss.Context().Err()
		})
	}()
	return done
}

func TestGateHoldsUntilOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		began := time.Now()
		waiting := call(g, t.Context(), 0)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := <-call(g, ctx, 0); status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("call with a deadline: got %v, want DeadlineExceeded", err)
		}

		time.AfterFunc(time.Second, func() { g.Open(1, nil) })
		if err := <-waiting; err != nil || time.Since(began) != 2*time.Second {
			t.Errorf("got %v after %v, want success after 2s", err, time.Since(began))
		}
	})
}

func TestGateDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		g.Open(1, nil)
		short := call(g, t.Context(), 300*time.Millisecond)
		long := call(g, t.Context(), time.Hour)
		watch := stream(g, t.Context())
		synctest.Wait()

		began := time.Now()
		g.Drain(time.Second)
		if got := time.Since(began); got != time.Second {
			t.Errorf("drained after %v, want 1s", got)
		}
		if err := <-short; err != nil {
			t.Errorf("short request: got %v, want success", err)
		}
		if err := <-watch; !errors.Is(err, rpctypes.ErrGRPCStopped) {
			t.Errorf("stream: got %v, want %v", err, rpctypes.ErrGRPCStopped)
		}
		if err := <-call(g, t.Context(), 0); !errors.Is(err, admission.ErrNotAdmitted) {
			t.Errorf("late request: got %v, want %v", err, admission.ErrNotAdmitted)
		}

		g.Stop(time.Second)
		if err := <-long; !errors.Is(err, rpctypes.ErrGRPCStopped) {
			t.Errorf("long request: got %v, want %v", err, rpctypes.ErrGRPCStopped)
		}
	})
}

// While the disk hangs, all requests are refused, and those that are already waiting are
// canceled. After that, requests are served as before.
func TestGatePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		g.Open(1, nil)
		inside, watch := call(g, t.Context(), time.Hour), stream(g, t.Context())
		synctest.Wait()

		g.Pause()
		for name, ended := range map[string]<-chan error{"request": inside, "stream": watch} {
			if err := <-ended; !errors.Is(err, rpctypes.ErrGRPCStopped) {
				t.Errorf("%s inside: got %v, want %v", name, err, rpctypes.ErrGRPCStopped)
			}
		}
		for name, refused := range map[string]<-chan error{"request": call(g, t.Context(), 0), "stream": stream(g, t.Context())} {
			if err := <-refused; !errors.Is(err, admission.ErrNotAdmitted) {
				t.Errorf("new %s: got %v, want %v", name, err, admission.ErrNotAdmitted)
			}
		}

		g.Resume()
		watch = stream(g, t.Context())
		if err := <-call(g, t.Context(), time.Minute); err != nil {
			t.Errorf("after Resume: %v", err)
		}

		g.Pause()
		<-watch
		g.Drain(time.Second)
		g.Resume() // too late
		if err := <-call(g, t.Context(), 0); !errors.Is(err, admission.ErrNotAdmitted) {
			t.Errorf("draining: got %v, want %v", err, admission.ErrNotAdmitted)
		}
	})
}

// The gate does not replace the errors that requests return themselves.
func TestGateKeepsErrors(t *testing.T) {
	g := New(time.Second)
	g.Open(1, nil)

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := <-stream(g, ctx); errors.Is(err, rpctypes.ErrGRPCStopped) {
		t.Errorf("stream that its client ended: got %v, want its own error", err)
	}

	g.Drain(0)
	g.Stop(time.Second)
	g.Stop(time.Second)
}

// A read that is running when etcd closes its database panics, in a different goroutine.
func TestGateStopWaitsForReadsAtWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		g.Open(1, nil)
		began := time.Now()
		ended := make(chan time.Duration, 1)
		go func() {
			_, _ = g.Unary(t.Context(), nil, nil, func(context.Context, any) (any, error) {
				time.Sleep(300 * time.Millisecond) // ignores its context
				return nil, nil
			})
			ended <- time.Since(began)
		}()
		synctest.Wait()

		g.Stop(time.Second)
		if took := time.Since(began); took < <-ended {
			t.Errorf("Stop returned after %v, before the read", took)
		}

		late := New(time.Second)
		done := make(chan struct{})
		late.Open(1, nil)
		go func() {
			defer close(done)
			_, _ = late.Unary(t.Context(), nil, nil, func(context.Context, any) (any, error) {
				time.Sleep(time.Minute)
				return nil, nil
			})
		}()
		synctest.Wait()

		began = time.Now()
		late.Stop(time.Second)
		if took := time.Since(began); took != time.Second {
			t.Errorf("Stop waited %v for a call without end, want 1s", took)
		}
		<-done
	})
}

// If etcd has closed its database, a panic ends only the request, not the process. Any
// other panic is a bug and must not be hidden.
func TestGateSurvivesAClosedDatabase(t *testing.T) {
	g := New(time.Second)
	stopping := make(chan struct{})
	close(stopping)
	g.Open(1, stopping)
	read := func() (err error) {
		_, err = g.Unary(t.Context(), nil, nil, func(context.Context, any) (any, error) { panic("closed") })
		return err
	}

	if err := read(); !errors.Is(err, rpctypes.ErrGRPCStopped) {
		t.Errorf("while it stops: got %v, want %v", err, rpctypes.ErrGRPCStopped)
	}
	watch := func(any, grpc.ServerStream) error { panic("closed") }
	if err := g.Stream(nil, fakeStream{ctx: t.Context()}, nil, watch); !errors.Is(err, rpctypes.ErrGRPCStopped) {
		t.Errorf("stream while it stops: got %v, want %v", err, rpctypes.ErrGRPCStopped)
	}

	g.stopping = nil
	defer func() {
		if p := recover(); p != "closed" {
			t.Errorf("while it runs: got the panic %v, want it to pass through", p)
		}
	}()
	_ = read()
}

// Drain waits for the one request that is running, and for none that was abandoned, ended or refused before.
func TestGateCountsOnlyRunningRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		abandon := func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			call(g, ctx, time.Hour)
			stream(g, ctx)
			time.Sleep(time.Minute)
		}

		abandon()
		g.Open(1, nil)
		abandon()

		for range 2 {
			call(g, t.Context(), time.Hour)
			synctest.Wait()
			g.Pause()
			abandon()
			g.Resume()
		}

		running := call(g, t.Context(), time.Second)
		synctest.Wait()
		began := time.Now()
		g.Drain(time.Minute)
		took := time.Since(began)
		if err := <-running; err != nil || took != time.Second {
			t.Errorf("got %v and a drain of %v, want success and 1s", err, took)
		}
	})
}
