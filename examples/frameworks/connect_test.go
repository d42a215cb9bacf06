package frameworks

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

type empty = emptypb.Empty

// callConnect makes one call to handle behind fence, and waits until the server has finished with it.
func callConnect(ctx context.Context, t *testing.T, fence *memfence.Fence, protocol connect.ClientOption, streams bool,
	handle func(context.Context) error) error {
	const method = "/bank.Accounts/Put"
	service := withConnect(fence, func(option connect.HandlerOption) http.Handler {
		if streams {
			return connect.NewServerStreamHandler(method,
				func(ctx context.Context, _ *connect.Request[empty], _ *connect.ServerStream[empty]) error {
					return handle(ctx)
				}, option)
		}
		return connect.NewUnaryHandlerSimple(method, func(ctx context.Context, _ *empty) (*empty, error) { return &empty{}, handle(ctx) }, option)
	})
	served := make(chan struct{})
	server := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
				fence := impatient()
				err := callConnect(holding(t, 33), t, fence, protocol, streams, func(context.Context) error { return failure })
				if got := isFree(t, fence); got != free || (err == nil) != (failure == nil) || connect.CodeOf(err) != connect.CodeOf(failure) {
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
		err := callConnect(ctx, t, impatient(), protocol, false, func(ctx context.Context) error {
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
