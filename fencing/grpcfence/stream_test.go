package grpcfence_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/grpcfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

func holding(t *testing.T, token fencing.Token) context.Context {
	return fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: token})
}

// A message reaches the handler only if its stream was admitted behind the message's lock.
func TestGuardsOfStreamAndMessage(t *testing.T) {
	for _, c := range []struct {
		stream, message string
		want            codes.Code
	}{
		{guard, guard, codes.OK},
		{guard, grpcfence.Unguarded, codes.OK},
		{grpcfence.Unguarded, grpcfence.Unguarded, codes.OK},
		{guard, "accounts/43", codes.FailedPrecondition},
		{guard, "", codes.FailedPrecondition},
		{grpcfence.Unguarded, guard, codes.FailedPrecondition},
		{"", guard, codes.Internal},
	} {
		s := &store{unary: inMemory()}
		s.stream = s.talk
		conn := s.serve(t, func(_ context.Context, _ string, msg any) string {
			if msg == nil {
				return c.stream
			}
			return c.message
		}, memfence.New(memfence.Config{Verify: memfence.Unverified}))

		wantCode(t, ask(holding(t, 33), conn, message("write", c.message, "k", "v"), message()), c.want)
	}
}

// An empty upload is checked even if the guard function names its lock only from messages.
func TestEmptyStreamThatOpenedUnguarded(t *testing.T) {
	for lock, want := range map[string]codes.Code{guard: codes.FailedPrecondition, grpcfence.Unguarded: codes.OK} {
		s := &store{}
		s.stream = s.talk
		conn := s.serve(t, func(_ context.Context, _ string, msg any) string {
			if msg == nil {
				return grpcfence.Unguarded
			}
			return lock
		}, memfence.New(memfence.Config{Verify: memfence.Unverified}))

		stream, err := talkTo(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}
		_ = stream.CloseSend()
		wantCode(t, ignoreEOF(stream.RecvMsg(message())), want)
	}
}

// A caller hangs up, and the handler returns the stream's error. This does not make the outcome of the handler's work uncertain.
func TestCallerThatHangsUpDoesNotCloseTheGuard(t *testing.T) {
	s := &store{unary: inMemory()}
	s.stream = s.talk
	conn := s.serve(t, guardOf, memfence.New(memfence.Config{Verify: memfence.Unverified, Settle: time.Hour}))

	read := message("read", guard, "k", "")
	if err := ask(holding(t, 33), conn, read, message()); err != nil {
		t.Fatal(err)
	}
	wantCode(t, conn.Invoke(holding(t, 34), unaryMethod, read, message()), codes.OK)
}

// A caller stops reading. When it is overtaken, the handler's blocked Send fails, and the next holder
// is admitted. The stream fails even though the handler drops the error.
func TestCallerThatStopsReading(t *testing.T) {
	t.Parallel()
	s := &store{unary: inMemory(), stream: func(ss grpc.ServerStream) error {
		for ss.SendMsg(message(strings.Repeat("x", 10000))) == nil {
		}
		return nil
	}}
	conn := s.serve(t, guardOf, memfence.New(memfence.Config{Verify: memfence.Unverified}))

	older, err := talkTo(holding(t, 33), conn)
	if err == nil {
		err = older.RecvMsg(message())
	}
	if err != nil {
		t.Fatal(err)
	}

	if err := conn.Invoke(holding(t, 34), unaryMethod, message("read", guard, "k", ""), message()); err != nil {
		t.Fatalf("the next holder: %v", err)
	}

	for err == nil {
		err = older.RecvMsg(message())
	}
	if !errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("the older stream ends with %v, want ErrUncertain", err)
	}
}
