package grpcfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/dedup"
)

// UnaryClient adds the context's sequencer to unary calls, along with a unique name that lets the
// service recognize duplicates. It returns refusals as errors of package fencing. Every other
// failure of a call with a sequencer is fencing.ErrUncertain, and keeps its status. If the outgoing
// metadata already has a sequencer, only the name is added.
//
// If guard is nil, UnaryClient uses the only sequencer in the context. If there are several, the
// call fails with fencing.ErrWrongGuard and is not sent. If there is none, the call is sent without
// a sequencer, and a fenced service refuses it.
//
// A successful call with a sequencer counts as [fencing.Progress], even if it only read: gRPC does not tell the two apart.
func UnaryClient(guard Guard) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoker grpc.UnaryInvoker,
		opts ...grpc.CallOption) error {
		ctx, err := outgoing(ctx, guard, method, req)
		if err != nil {
			return err
		}

		c := callOf(ctx)
		err = invoker(ctx, method, req, reply, cc, opts...)
		if err == nil {
			c.reportProgress()
		}
		return callError(c.fenced, err)
	}
}

// StreamClient does for streams what [UnaryClient] does for unary calls. It uses the
// sequencer in the context that opens the stream.
//
// Messages in either direction count as progress, and so does a successful end. The first message that is sent does not,
// because sending it succeeds even if the service refuses the stream.
func StreamClient(guard Guard) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer,
		opts ...grpc.CallOption) (grpc.ClientStream, error) {
		ctx, err := outgoing(ctx, guard, method, nil)
		if err != nil {
			return nil, err
		}

		c := callOf(ctx)
		stream, err := streamer(ctx, desc, cc, method, opts...)
		if err != nil {
			return nil, callError(c.fenced, err)
		}
		return &clientStream{ClientStream: stream, outgoingCall: c}, nil
	}
}

func outgoing(ctx context.Context, guard Guard, method string, req any) (context.Context, error) {
	if md, _ := metadata.FromOutgoingContext(ctx); len(md.Get(MetadataKey)) > 0 {
		if len(md.Get(RequestKey)) == 0 {
			ctx = metadata.AppendToOutgoingContext(ctx, RequestKey, dedup.NewName())
		}
		return ctx, nil
	}

	seq, err := choose(ctx, guard, method, req)
	if err != nil {
		return nil, ToStatus(fmt.Errorf("choose a sequencer for %s: %w", method, err))
	}
	if seq == (fencing.Sequencer{}) {
		return ctx, nil
	}
	return metadata.AppendToOutgoingContext(ctx, MetadataKey, seq.String(), RequestKey, dedup.NewName()), nil
}

// choose returns the sequencer to send; the zero Sequencer means none.
func choose(ctx context.Context, guard Guard, method string, req any) (fencing.Sequencer, error) {
	if guard == nil {
		seq, err := fencing.Sole(ctx)
		if errors.Is(err, fencing.ErrMissing) {
			return fencing.Sequencer{}, nil
		}
		return seq, err
	}

	switch name := guard(ctx, method, req); name {
	case Unguarded:
		return fencing.Sequencer{}, nil
	case "":
		return fencing.Sequencer{}, fmt.Errorf("%w: the guard function names no lock", fencing.ErrInvalidName)
	default:
		return fencing.ForGuard(ctx, name)
	}
}

// outgoingCall is a unary call or a stream.
type outgoingCall struct {
	ctx    context.Context
	fenced bool              // whether the call's metadata has a sequencer
	seq    fencing.Sequencer // kept separately, because ctx lacks it if the caller set the metadata by hand
}

// callOf describes the call that has this outgoing context.
func callOf(ctx context.Context) outgoingCall {
	md, _ := metadata.FromOutgoingContext(ctx)
	values := md.Get(MetadataKey)
	if len(values) == 0 {
		return outgoingCall{ctx: ctx}
	}
	seq, _ := fencing.ParseSequencer(values[0]) // the service refuses a malformed one
	return outgoingCall{ctx: ctx, fenced: true, seq: seq}
}

func (c outgoingCall) reportProgress() {
	if c.fenced {
		fencing.Progress(c.ctx)
		fencing.ReportProgress(c.seq)
	}
}

// callError returns the error that the caller sees.
func callError(fenced bool, err error) error {
	err = FromStatus(err)
	if _, known := err.(*refusal); known || !fenced || err == nil || err == io.EOF {
		return err
	}
	return &uncertainError{err}
}

// uncertainError is a failure that does not prove that nothing was written.
type uncertainError struct{ cause error }

func (e *uncertainError) Error() string              { return fmt.Sprintf("%v: %v", fencing.ErrUncertain, e.cause) }
func (e *uncertainError) Unwrap() []error            { return []error{fencing.ErrUncertain, e.cause} }
func (e *uncertainError) GRPCStatus() *status.Status { return status.Convert(e.cause) }

// clientStream converts errors with callError, and reports progress.
type clientStream struct {
	grpc.ClientStream
	outgoingCall
	sent bool // SendMsg has been called
}

func (s *clientStream) Header() (metadata.MD, error) {
	md, err := s.ClientStream.Header()
	return md, callError(s.fenced, err)
}

func (s *clientStream) CloseSend() error { return callError(s.fenced, s.ClientStream.CloseSend()) }

func (s *clientStream) SendMsg(m any) error {
	err := s.ClientStream.SendMsg(m)
	if err == nil && s.sent {
		s.reportProgress()
	}
	s.sent = true
	return callError(s.fenced, err)
}

// RecvMsg double-checks io.EOF, which normally means success. If gRPC retries a stream and the service refuses it before
// the messages are resent, gRPC returns the send's io.EOF instead of the refusal. The refusal is still in the trailer.
func (s *clientStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == io.EOF && s.fenced {
		err = cmp.Or(statusIn(s.Trailer()), err)
	}
	if err == nil || err == io.EOF {
		s.reportProgress()
	}
	return callError(s.fenced, err)
}

// statusIn returns the error in a trailer, or nil. The trailer keeps a status only if it has details, which every refusal does.
func statusIn(trailer metadata.MD) error {
	var stored spb.Status
	if values := trailer.Get("grpc-status-details-bin"); len(values) == 0 || proto.Unmarshal([]byte(values[0]), &stored) != nil {
		return nil
	}
	return status.ErrorProto(&stored)
}
