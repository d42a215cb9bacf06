package grpcfence_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/grpcfence"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// retries is a policy that makes gRPC retry calls that fail as unavailable.
const retries = `{"methodConfig": [{"name": [{"service": "test.Store"}], "retryPolicy": {"maxAttempts": 4,
	"initialBackoff": "0.01s", "maxBackoff": "0.01s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`

// A handler does its work, but the call fails as unavailable, as if the connection
// broke. gRPC retries the call, and the work is not repeated.
func TestRetryPolicyRepeatsACall(t *testing.T) {
	runs := 0
	s := &store{unary: func(context.Context, []string) (string, error) {
		runs++
		return "", status.Error(codes.Unavailable, "gone")
	}}
	s.stream = s.talk
	conn := s.serve(t, guardOf, memfence.New(memfence.Config{Verify: memfence.Unverified}), grpc.WithDefaultServiceConfig(retries))
	ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: 33})

	err := conn.Invoke(ctx, unaryMethod, message("write", guard, "k", "v"), message())
	if !errors.Is(err, fencing.ErrUncertain) || runs != 1 {
		t.Errorf("a call: got %v and %d runs, want ErrUncertain and 1", err, runs)
	}

	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, streamMethod)
	if err == nil {
		err = stream.SendMsg(message("write", guard, "k", "v"))
	}
	if err == nil || err == io.EOF { // if the stream has already ended, only RecvMsg says why
		err = stream.RecvMsg(message())
	}
	if !errors.Is(err, fencing.ErrUncertain) || runs != 2 {
		t.Errorf("a stream: got %v and %d runs, want ErrUncertain and 2", err, runs)
	}

	err = conn.Invoke(ctx, unaryMethod, message("write", guard, "k", "v"), message())
	if !errors.Is(err, fencing.ErrUncertain) || runs != 3 {
		t.Errorf("the next call: got %v and %d runs, want ErrUncertain and 3", err, runs)
	}
}

// gRPC can hide the refusal of a retried stream behind io.EOF. That takes a race, so the test makes many attempts.
func TestRefusedRetryOfAStreamIsNoSuccess(t *testing.T) {
	s := &store{unary: func(context.Context, []string) (string, error) { return "", status.Error(codes.Unavailable, "gone") }}
	s.stream = s.talk
	conn := s.serve(t, guardOf, memfence.New(memfence.Config{Verify: memfence.Unverified}), grpc.WithDefaultServiceConfig(retries))
	ctx := fencing.NewContext(t.Context(), fencing.Sequencer{Lock: guard, Token: 33})

	for range 20 {
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, streamMethod)
		for i := 0; err == nil && i < 200; i++ { // sending these again takes longer than the refusal
			err = stream.SendMsg(message("write", guard, "k", "v"))
		}
		if err == nil || err == io.EOF {
			err = stream.RecvMsg(message())
		}
		if !errors.Is(err, fencing.ErrUncertain) {
			t.Fatalf("got %v, want ErrUncertain", err)
		}
	}
}

// declareService registers a service with a method that has no effects, and one that is idempotent.
var declareService = sync.OnceValue(func() error {
	method := func(name string, level descriptorpb.MethodOptions_IdempotencyLevel) *descriptorpb.MethodDescriptorProto {
		message := proto.String(".google.protobuf.ListValue")
		return &descriptorpb.MethodDescriptorProto{Name: &name, InputType: message, OutputType: message,
			Options: &descriptorpb.MethodOptions{IdempotencyLevel: &level}}
	}

	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: proto.String("duplicates_test.proto"), Package: proto.String("test"), Dependency: []string{"google/protobuf/struct.proto"},
		Service: []*descriptorpb.ServiceDescriptorProto{{Name: proto.String("Declared"), Method: []*descriptorpb.MethodDescriptorProto{
			method("Read", descriptorpb.MethodOptions_NO_SIDE_EFFECTS), method("Write", descriptorpb.MethodOptions_IDEMPOTENT)}}},
	}, protoregistry.GlobalFiles)
	if err != nil {
		return err
	}
	return protoregistry.GlobalFiles.RegisterFile(file)
})

// A call is deduplicated only if it has a name and may have side effects. A handler's refusal is
// passed on only if the call has no side effects.
func TestCallsThatMayComeTwice(t *testing.T) {
	if err := declareService(); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		method, name string
		runs         int
	}{
		{unaryMethod, "", 2},
		{unaryMethod, "a", 1},
		{"/test.Declared/Write", "a", 1},
		{"/test.Declared/Read", "a", 2},
	} {
		runs := 0
		intercept := grpcfence.UnaryServer(named(guard), memfence.New(memfence.Config{Verify: memfence.Unverified}))
		md := metadata.Pairs(grpcfence.MetadataKey, guard+"#33")
		if c.name != "" {
			md.Set(grpcfence.RequestKey, c.name)
		}

		for range 2 {
			_, err := intercept(metadata.NewIncomingContext(t.Context(), md), nil, &grpc.UnaryServerInfo{FullMethod: c.method},
				func(context.Context, any) (any, error) { runs++; return nil, fencing.ErrStale })
			if got, want := errors.Is(err, fencing.ErrStale), c.method == "/test.Declared/Read"; got != want {
				t.Errorf("%s: %v is ErrStale: got %v, want %v", c.method, err, got, want)
			}
		}
		if runs != c.runs {
			t.Errorf("%s, %q: got %d runs, want %d", c.method, c.name, runs, c.runs)
		}
	}
}
