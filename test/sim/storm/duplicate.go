//go:build sim

package main

import (
	"context"
	"net/http"
	"slices"
	"time"
	_ "unsafe" // for go:linkname

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/test/sim/bubble"
)

// TCP repeats nothing, but proxies and service meshes do. This file stands in for one between
// each client and the cluster.

// maxLateness is how long after a request its duplicate may be sent.
const maxLateness = 10 * time.Second

// theWorld is for the interceptor, which is installed before the world exists.
var theWorld *world

// addGlobalDialOptions is how gRPC's own observability reaches connections that others have made.
//
//go:linkname addGlobalDialOptions google.golang.org/grpc/internal.AddGlobalDialOptions
var addGlobalDialOptions any

func installDuplicator() {
	addGlobalDialOptions.(func(...grpc.DialOption))(grpc.WithChainUnaryInterceptor(intercept))
}

// callingClient returns the client in whose process the caller runs, or one without faults.
func callingClient() *clientHost {
	p := bubble.Current()
	if i := slices.IndexFunc(theWorld.clients, func(c *clientHost) bool { return c.process == p }); i >= 0 {
		return theWorld.clients[i]
	}
	return &clientHost{}
}

// relay passes a request on, and reports whether its answer is to be dropped. send sends it, and
// hands the answer to the caller if it is wanted.
func relay(ctx context.Context, send func(ctx context.Context, wanted bool)) (lost bool) {
	c := callingClient()
	detached := func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		send(ctx, false)
	}
	if c.duplicates > 0 {
		if oneIn(2) {
			detached() // the caller gets the answer to the duplicate
		} else {
			time.AfterFunc(upTo(2*time.Millisecond, time.Second, maxLateness), detached)
		}
	}
	switch {
	case c.losses == 0 || oneIn(4):
		send(ctx, true)
		return false
	case oneIn(2):
		detached()
	default: // the request arrives after its caller has given up
		time.AfterFunc(upTo(2*time.Millisecond, time.Second, maxLateness), detached)
	}
	return true
}

func intercept(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption) (err error) {
	if c := callingClient(); c.duplicates == 0 && c.losses == 0 {
		return invoke(ctx, method, req, reply, conn, opts...)
	}
	request := proto.Clone(req.(proto.Message))
	lost := relay(ctx, func(ctx context.Context, wanted bool) {
		if wanted {
			err = invoke(ctx, method, request, reply, conn, opts...)
		} else {
			_ = invoke(ctx, method, request, reply.(proto.Message).ProtoReflect().New().Interface(), conn, opts...)
		}
	})
	if lost {
		return status.Error(codes.Unavailable, "upstream connection reset")
	}
	return err
}

// duplicatingTransport is the same proxy for HTTP.
type duplicatingTransport struct{ http.RoundTripper }

func (t duplicatingTransport) RoundTrip(req *http.Request) (resp *http.Response, err error) {
	lost := relay(req.Context(), func(ctx context.Context, wanted bool) {
		clone := req.Clone(ctx)
		if req.GetBody != nil {
			clone.Body, _ = req.GetBody() // of a string
		}
		if wanted {
			resp, err = t.RoundTripper.RoundTrip(clone)
		} else if unwanted, err := t.RoundTripper.RoundTrip(clone); err == nil {
			_ = unwanted.Body.Close()
		}
	})
	if lost {
		return &http.Response{StatusCode: http.StatusBadGateway, Body: http.NoBody}, nil
	}
	return resp, err
}
