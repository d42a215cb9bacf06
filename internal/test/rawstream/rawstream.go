// Package rawstream lets a test speak the txnstream protocol directly, without a client's limits and fallbacks.
package rawstream

import (
	"context"
	"math"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// Stream is a stream to a member. It ends with the test, or after a minute.
type Stream struct {
	Close context.CancelFunc

	t      testing.TB
	stream grpc.ClientStream
	lastID uint64
}

// Ask requests a stream from a member, with the metadata of ctx. It does not wait for the member to accept the stream.
func Ask(t testing.TB, ctx context.Context, conn *grpc.ClientConn) *Stream {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	t.Cleanup(cancel)
	desc := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := conn.NewStream(ctx, desc, txnstream.FullMethod, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	require.NoError(t, err)
	return &Stream{Close: cancel, t: t, stream: stream}
}

// Open returns a stream that the member has accepted.
func Open(t testing.TB, ctx context.Context, conn *grpc.ClientConn) *Stream {
	t.Helper()
	s := Ask(t, ctx, conn)
	require.NoError(t, s.Refusal())
	return s
}

// Refusal waits for the member to accept or refuse the stream. It returns the reason for a refusal, or nil.
func (s *Stream) Refusal() error {
	header, err := s.stream.Header()
	if err == nil && len(header.Get(txnstream.Accepted)) == 0 {
		_, err = s.Receive()
	}
	return err
}

// Send sends a request with the next ID. IDs start at 1.
func (s *Stream) Send(req txnstream.Request) {
	s.lastID++
	req.ID = s.lastID
	s.SendBytes(req.Append(nil))
}

// SendBytes sends any message. If that fails, Receive returns the reason.
func (s *Stream) SendBytes(message []byte) { _ = s.stream.SendMsg(wrapperspb.Bytes(message)) }

// Receive returns the next answer, or why the stream has ended.
func (s *Stream) Receive() (txnstream.Response, error) {
	var message wrapperspb.BytesValue
	if err := s.stream.RecvMsg(&message); err != nil {
		return txnstream.Response{}, err
	}
	return txnstream.ParseResponse(message.Value)
}

// Do sends a request and returns its answer. No other request may be outstanding.
func (s *Stream) Do(req txnstream.Request) txnstream.Response {
	s.t.Helper()
	s.Send(req)
	answer, err := s.Receive()
	if err != nil || answer.ID != s.lastID {
		s.t.Fatalf("got %+v, %v; want the answer to request %d", answer, err, s.lastID)
	}
	return answer
}

// Short is Do for a short transaction.
func (s *Stream) Short(short txnstream.ShortTxn) txnstream.Response {
	s.t.Helper()
	return s.Do(txnstream.Request{Short: &short})
}
