package grpcfence_test

import (
	"context"
	"errors"
	"strings"
	"testing"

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
		}, memfence.New(memfence.Config{}))
		wantCode(t, ask(holding(t, 33), conn, message("write", c.message, "k", "v"), message()), c.want)
	}
}

// A caller stops reading. The handler returns when it is overtaken, which ends its blocked Send,
// and the next holder gets in.
func TestHandlerEndsAnOvertakenStream(t *testing.T) {
	s := &store{unary: inMemory(), stream: func(ss grpc.ServerStream) error {
		if _, err := fencing.ForGuard(ss.Context(), guard); err != nil {
			return err
		}
		failed := make(chan error, 1)
		go func() {
			var err error
			for err == nil {
				err = ss.SendMsg(message(strings.Repeat("x", 10000)))
			}
			failed <- err
		}()
		select {
		case err := <-failed:
			return err
		case <-memfence.Overtaken(ss.Context()):
			return fencing.ErrStale
		}
	}}
	conn := s.serve(t, guardOf, memfence.New(memfence.Config{}))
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
