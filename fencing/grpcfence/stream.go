package grpcfence

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing/internal/dedup"
)

// StreamServer does for streams what [UnaryServer] does for unary calls. A stream is checked
// when it opens, before its handler runs, so guard must name its lock without a message. The
// guard is held until the handler returns. StreamServer panics if an argument is nil.
func StreamServer(guard Guard, fence Fence) grpc.StreamServerInterceptor {
	mustHave(guard, fence)
	var streams dedup.Cache
	return func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, method := ss.Context(), info.FullMethod
		name := guard(ctx, method, nil)
		if name == "" {
			return status.Error(codes.Internal, "the service has named no lock that guards this stream: "+
				"its guard function must name one without a message, from the method or the metadata")
		}
		held, leave, err := enter(ctx, streams.Fence(fence, callName(ctx, method)), name)
		if err != nil {
			return err
		}
		defer leave()
		return outcome(method, handler(srv, &serverStream{ServerStream: ss, held: held, method: method, guard: guard, name: name}))
	}
}

// serverStream is a stream that was admitted.
type serverStream struct {
	grpc.ServerStream
	held   context.Context
	method string
	guard  Guard
	name   string // of the lock behind which it was admitted, or Unguarded
}

// Context returns the handler's context.
func (s *serverStream) Context() context.Context { return s.held }

// RecvMsg fails for a message about the data of another lock than the stream's.
func (s *serverStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if name := s.guard(s.held, s.method, m); name != s.name && name != Unguarded {
		return status.Errorf(codes.FailedPrecondition,
			"this message is guarded by %q, but its stream was opened behind %q: open one stream for each lock", name, s.name)
	}
	return nil
}
