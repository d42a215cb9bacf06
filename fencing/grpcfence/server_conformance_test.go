package grpcfence_test

import (
	"context"
	"errors"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/grpcfence"
	"github.com/fencelock/fencelock/fencing/internal/adaptertest"
	"github.com/fencelock/fencelock/fencing/memfence"
)

// remote is a store behind a connection.
type remote struct {
	conn    *grpc.ClientConn
	streams bool // each operation is a stream of one message
}

func (r *remote) Do(ctx context.Context, op fencingtest.Op) (string, error) {
	if op.Sequencer != (fencing.Sequencer{}) {
		ctx = fencing.NewContext(ctx, op.Sequencer)
	}
	if op.Text != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, grpcfence.MetadataKey, op.Text)
	}

	req, resp := message(op.Kind.String(), op.Guard, op.Key, op.Value), message()
	var err error
	if r.streams {
		err = ask(metadata.AppendToOutgoingContext(ctx, "account", op.Guard), r.conn, req, resp)
	} else {
		err = r.conn.Invoke(ctx, unaryMethod, req, resp)
	}
	if err != nil {
		return "", err
	}
	return fields(resp)[0], nil
}

// ask opens a stream for one operation, and waits for the stream's end.
func ask(ctx context.Context, conn *grpc.ClientConn, req, resp any) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := talkTo(ctx, conn)
	if err != nil {
		return err
	}

	if err := stream.SendMsg(req); err != nil && err != io.EOF {
		return err
	}
	return stream.RecvMsg(resp)
}

func talkTo(ctx context.Context, conn *grpc.ClientConn) (grpc.ClientStream, error) {
	return conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, streamMethod)
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func TestConformance(t *testing.T) {
	for name, streams := range map[string]bool{"unary": false, "stream": true} {
		t.Run(name, func(t *testing.T) {
			fencingtest.Run(t, fencingtest.Harness{
				Open: func(t testing.TB, verify fencingtest.Verify) fencingtest.Resource {
					s := &store{unary: inMemory()}
					s.stream = s.talk
					if verify == nil {
						verify = memfence.Unverified
					}
					return &remote{conn: s.serve(t, guardOf, memfence.New(memfence.Config{Verify: verify})), streams: streams}
				},
				Without: map[fencingtest.Capability]string{fencingtest.Restarts: "the fence dies with the process"},
			})
		})
	}
}

func TestService(t *testing.T) {
	t.Run("unary", func(t *testing.T) { adaptertest.RunService(t, adaptertest.Service{Start: startUnary, Unary: true}) })
	t.Run("stream", func(t *testing.T) { adaptertest.RunService(t, adaptertest.Service{Start: startStream}) })
}

func startUnary(t testing.TB, fence *memfence.Fence, guard string, handle adaptertest.ServiceHandler) adaptertest.ServiceCaller {
	s := &store{unary: func(ctx context.Context, parts []string) (string, error) {
		return "", handle(ctx, func() (string, error) {
			if len(parts) == 0 {
				return "", io.EOF
			}
			part := parts[0]
			parts = parts[1:]
			return part, nil
		})
	}}
	conn := s.serve(t, named(guard), fence)

	return func(ctx context.Context, parts <-chan string) error {
		var all []string
		for part := range parts {
			all = append(all, part)
		}
		return conn.Invoke(ctx, unaryMethod, message(all...), message())
	}
}

func startStream(t testing.TB, fence *memfence.Fence, guard string, handle adaptertest.ServiceHandler) adaptertest.ServiceCaller {
	s := &store{stream: func(ss grpc.ServerStream) error {
		return handle(ss.Context(), func() (string, error) {
			m := message()
			if err := ss.RecvMsg(m); err != nil {
				return "", err
			}
			return fields(m)[0], nil
		})
	}}
	conn := s.serve(t, named(guard), fence)

	return func(ctx context.Context, parts <-chan string) error {
		stream, err := talkTo(ctx, conn)
		if err != nil {
			return err
		}

		go func() { // RecvMsg reports the errors
			for {
				select {
				case part, ok := <-parts:
					if !ok {
						_ = stream.CloseSend()
						return
					}
					_ = stream.SendMsg(message(part))
				case <-ctx.Done():
					return
				}
			}
		}()

		return ignoreEOF(stream.RecvMsg(message()))
	}
}
