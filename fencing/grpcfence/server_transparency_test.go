package grpcfence_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing/grpcfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// serveUnfenced runs the store without the fence's interceptors, and returns a connection to it.
func (s *store) serveUnfenced(t *testing.T) *grpc.ClientConn {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	server := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			return handler(ctx, req)
		}))
	server.RegisterService(s.desc(), nil)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)

	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// transcript makes a unary call and opens a stream, and describes everything that the client receives.
func transcript(t *testing.T, conn *grpc.ClientConn) string {
	describe := func(resp any, err error, header, trailer metadata.MD) string {
		st := status.Convert(ignoreEOF(err))
		return fmt.Sprintln(fields(resp), st.Code(), st.Message(), st.Details(), header, trailer)
	}

	ctx := metadata.AppendToOutgoingContext(holding(t, 33), "user", "alice")
	var header, trailer metadata.MD
	resp := message()
	err := conn.Invoke(ctx, unaryMethod, message(), resp, grpc.Header(&header), grpc.Trailer(&trailer))
	unary := describe(resp, err, header, trailer)

	stream, err := talkTo(ctx, conn)
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.SendMsg(message()) // RecvMsg reports the errors
	_ = stream.CloseSend()
	resp = message()
	for err == nil {
		err = stream.RecvMsg(resp)
	}
	header, _ = stream.Header()
	return unary + describe(resp, err, header, stream.Trailer())
}

func TestHandlersBehaveAsWithoutTheFence(t *testing.T) {
	detailed, err := status.New(codes.NotFound, "no such account").WithDetails(&errdetails.ResourceInfo{ResourceName: "42"})
	if err != nil {
		t.Fatal(err)
	}

	for _, failure := range []error{
		nil, detailed.Err(), fmt.Errorf("look up: %w", detailed.Err()), errors.New("disk full"), context.DeadlineExceeded,
	} {
		s := &store{unary: func(ctx context.Context, _ []string) (string, error) {
			method, _ := grpc.Method(ctx)
			_ = grpc.SetHeader(ctx, metadata.Pairs("method", method))
			_ = grpc.SetTrailer(ctx, metadata.MD{"user": metadata.ValueFromIncomingContext(ctx, "user")})
			return "90", failure
		}}
		s.stream = s.talk

		want := transcript(t, s.serveUnfenced(t))
		for _, fence := range []grpcfence.Fence{grpcfence.InHandler{}, memfence.New(memfence.Config{Verify: memfence.Unverified})} {
			if got := transcript(t, s.serve(t, named(guard), fence)); got != want {
				t.Errorf("%v, %T:\ngot\n%swant\n%s", failure, fence, got, want)
			}
		}
	}
}
