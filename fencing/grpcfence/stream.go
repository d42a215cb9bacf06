package grpcfence

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/dedup"
)

// StreamServer admits messages of streams that fence admits; see the package comment. The
// handler finds the sequencer in its context with [fencing.ForGuard]. StreamServer panics
// if an argument is nil.
func StreamServer(guard Guard, fence Fence) grpc.StreamServerInterceptor {
	mustHave(guard, fence)
	var streams dedup.Cache
	return func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, end := context.WithCancelCause(ss.Context())
		if seq, err := fromMetadata(ctx); err == nil {
			ctx = fencing.NewContext(ctx, seq)
		}
		s := &serverStream{ServerStream: ss, info: info, guard: guard, fence: fence, ctx: ctx, end: end}
		s.first = streams.Fence(fence, callName(ctx, info.FullMethod))
		defer end(nil)
		defer s.leave()
		return outcome(ctx, handler(srv, s))
	}
}

// serverStream is a stream with one sequencer. A handler may receive and send in two
// goroutines.
type serverStream struct {
	grpc.ServerStream
	info  *grpc.StreamServerInfo
	guard Guard
	fence Fence
	first Fence // for the first message, to refuse duplicates of the stream; nil after that

	ctx context.Context // cancelled when the stream has become stale, with the refusal as its cause
	end context.CancelCauseFunc

	mu   sync.Mutex
	name string // the guard of the last message received; "" before the first
	now  *visit // nil: no message is being processed
}

// visit is the work on one message.
type visit struct {
	held  context.Context
	leave func()
}

// Context returns the handler's context.
func (s *serverStream) Context() context.Context { return s.ctx }

// RecvMsg ends the work on the last message and begins that on the next one. After the
// caller's last message, the handler continues to work with that message's guard.
func (s *serverStream) RecvMsg(m any) error {
	s.leave()
	end := s.ServerStream.RecvMsg(m)
	if end != nil && end != io.EOF {
		return end
	}
	name := s.last()
	if end == nil {
		name = s.guard(s.ctx, s.info.FullMethod, m)
	} else if name == "" {
		return end
	}
	v, err := s.enter(name)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.name, s.now = name, v
	return end
}

// SendMsg sends the handler's answer to the message that it is working on; no newer
// holder can be admitted before that work is done. A message sent at another time is
// checked separately.
func (s *serverStream) SendMsg(m any) error {
	s.mu.Lock()
	v, name := s.now, s.name
	s.mu.Unlock()
	if v == nil {
		if name == "" {
			name = s.guard(s.ctx, s.info.FullMethod, nil)
		}
		var err error
		if v, err = s.enter(name); err != nil {
			return err
		}
		defer v.leave()
	}
	if err := s.send(m, v.held); err != nil {
		return err
	}
	// If the method does not stream its answers, this one ends the call anyway.
	if stale := context.Cause(v.held); s.info.IsServerStream && errors.Is(stale, fencing.ErrStale) {
		return ToStatus(stale)
	}
	return nil
}

// slowTime is how long a client that does not read may keep a newer holder waiting.
const slowTime = time.Second

func (s *serverStream) send(m any, held context.Context) error {
	sent := make(chan error, 1)
	go func() { sent <- s.ServerStream.SendMsg(m) }() // ends with the handler at the latest
	select {
	case err := <-sent:
		return err
	case <-held.Done():
	}
	timer := time.NewTimer(slowTime)
	defer timer.Stop()
	select {
	case err := <-sent:
		return err
	case <-timer.C:
		return ToStatus(context.Cause(held))
	}
}

// enter asks the fence to admit one message.
func (s *serverStream) enter(name string) (*visit, error) {
	if stale := context.Cause(s.ctx); errors.Is(stale, fencing.ErrStale) {
		return nil, ToStatus(stale)
	}
	if name == Unguarded {
		return &visit{s.ctx, func() {}}, nil
	}
	held, leave, err := enter(s.ctx, s.nextFence(), name)
	if err != nil {
		if errors.Is(err, fencing.ErrStale) {
			s.end(err)
		}
		return nil, err
	}
	deaf := context.AfterFunc(held, func() {
		if cause := context.Cause(held); errors.Is(cause, fencing.ErrStale) {
			s.end(cause)
		}
	})
	return &visit{held, func() { deaf(); leave() }}, nil
}

func (s *serverStream) nextFence() Fence {
	s.mu.Lock()
	defer s.mu.Unlock()
	if first := s.first; first != nil {
		s.first = nil
		return first
	}
	return s.fence
}

func (s *serverStream) last() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.name
}

func (s *serverStream) leave() {
	s.mu.Lock()
	v := s.now
	s.now = nil
	s.mu.Unlock()
	if v != nil {
		v.leave()
	}
}
