package frameworks

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

type empty = emptypb.Empty

// callConnect makes one call to handle behind fence, and waits until the server has finished with it.
func callConnect(ctx context.Context, t *testing.T, fence httpfence.Fence, protocol connect.ClientOption, streams bool,
	handle func(context.Context) error) error {
	const method = "/bank.Accounts/Put"
	service := withConnect(fence, func(option connect.HandlerOption) http.Handler {
		if streams {
			return connect.NewServerStreamHandler(method,
				func(ctx context.Context, _ *connect.Request[empty], _ *connect.ServerStream[empty]) error {
					return handle(ctx)
				}, option)
		}
		unary := func(ctx context.Context, _ *empty) (*empty, error) { return &empty{}, handle(ctx) }
		return connect.NewUnaryHandlerSimple(method, unary, option)
	})

	served := make(chan struct{})
	server := startServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(served)
		service.ServeHTTP(w, r)
	}))
	defer func() { <-served }()

	h2 := &http.Transport{Protocols: new(http.Protocols)}
	h2.Protocols.SetUnencryptedHTTP2(true)
	defer h2.CloseIdleConnections()
	client := connect.NewClient[empty, empty](&http.Client{Transport: httpfence.Transport{Base: h2}}, server.URL+method, protocol)
	req := connect.NewRequest(&empty{})
	req.Header().Set("Account", "42")

	if !streams {
		_, err := client.CallUnary(ctx, req)
		return err
	}

	stream, err := client.CallServerStream(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	stream.Receive()
	return stream.Err()
}

func protocols() map[string]connect.ClientOption {
	return map[string]connect.ClientOption{
		"Connect":  connect.WithClientOptions(),
		"gRPC":     connect.WithGRPC(),
		"gRPC-Web": connect.WithGRPCWeb(),
	}
}

func TestWhichConnectErrorsKeepNewerHoldersOut(t *testing.T) {
	for name, protocol := range protocols() {
		for _, streams := range []bool{false, true} {
			for failure, free := range map[error]bool{
				nil: true,
				connect.NewError(connect.CodeNotFound, errors.New("no such account")): true,
				connect.NewError(connect.CodeUnavailable, errBackend):                 false,
				errBackend: false,
			} {
				fence := newNoWaitFence()
				err := callConnect(holding(t, 33), t, fence, protocol, streams, func(context.Context) error { return failure })

				sameError := (err == nil) == (failure == nil) && connect.CodeOf(err) == connect.CodeOf(failure)
				if got := isFree(t, fence); got != free || !sameError {
					t.Errorf("%s, stream %v, %v: got %v, and the guard is free: %v, want %v", name, streams, failure, err, got, free)
				}
			}
		}
	}
}

func TestConnectDeadlineDoesNotReachAWrite(t *testing.T) {
	ctx, cancel := context.WithTimeout(holding(t, 33), time.Hour)
	defer cancel()
	for name, protocol := range protocols() {
		err := callConnect(ctx, t, newNoWaitFence(), protocol, false, func(ctx context.Context) error {
			if _, has := ctx.Deadline(); has {
				return errors.New("the write has the caller's deadline")
			}
			return nil
		})
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestConnectPassesTheTokenOnToTheStore(t *testing.T) {
	for name, protocol := range protocols() {
		for _, streams := range []bool{false, true} {
			write := newStore()
			holder := callConnect(holding(t, 34), t, httpfence.InHandler{}, protocol, streams, write)
			older := callConnect(holding(t, 33), t, httpfence.InHandler{}, protocol, streams, write)
			if holder != nil || older == nil || !strings.Contains(older.Error(), "stale") {
				t.Errorf("%s, stream %v: the holder: %v; an older holder: %v", name, streams, holder, older)
			}
		}
	}
}

// The handler returns the error of its stream, whose caller has stopped reading or has hung up.
func TestConnectCallerDoesNotKeepNewerHoldersOut(t *testing.T) {
	type text = wrapperspb.StringValue
	const method = "/bank.Accounts/Export"
	export := func(_ context.Context, _ *connect.Request[empty], stream *connect.ServerStream[text]) error {
		for {
			if err := stream.Send(&text{Value: strings.Repeat("x", 1<<20)}); err != nil {
				return err
			}
		}
	}

	for name, hangsUp := range map[string]bool{"paused": false, "gone": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fence := memfence.New(memfence.Config{Verify: memfence.Unverified})
			server := startServer(t, withConnect(fence, func(option connect.HandlerOption) http.Handler {
				return connect.NewServerStreamHandler(method, export, option, connect.WithCompressMinBytes(1<<30))
			}))

			ctx, hangUp := context.WithCancel(holding(t, 33))
			defer hangUp()
			req := connect.NewRequest(&empty{})
			req.Header().Set("Account", "42")
			sender := &http.Client{Transport: httpfence.Transport{Base: server.Client().Transport}}
			stream, err := connect.NewClient[empty, text](sender, server.URL+method).CallServerStream(ctx, req)
			require.NoError(t, err)
			if !stream.Receive() {
				t.Fatal(stream.Err())
			}

			if hangsUp {
				hangUp()
			}
			wantAdmitted(t, fence)
		})
	}
}
