package kv_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
)

// handles returns both kinds of handles, with requests that pass through a wire.
func handles() map[string]func(claim, *clientv3.Client) *kv.KV {
	return map[string]func(claim, *clientv3.Client) *kv.KV{
		"live": claim.live,
		"bare": func(c claim, etcd *clientv3.Client) *kv.KV {
			handle, err := kv.New(etcd, c.sequencer(), kv.Config{})
			if err != nil {
				panic(err)
			}
			return handle
		},
	}
}

// briefly returns a context for an operation that gets no answer.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

func writes() map[string]func(context.Context, *kv.KV) error {
	return map[string]func(context.Context, *kv.KV) error{
		"put":    func(ctx context.Context, h *kv.KV) error { _, err := h.Put(ctx, "k", []byte("lost")); return err },
		"delete": func(ctx context.Context, h *kv.KV) error { _, err := h.Delete(ctx, "k"); return err },
		"txn": func(ctx context.Context, h *kv.KV) error {
			_, err := h.Txn(ctx, kv.Txn{Then: []kv.Op{kv.Put("k", []byte("lost")), kv.Put("other", nil)}})
			return err
		},
	}
}

// A write is delayed, and is sent again in the meantime. It must not be applied a second
// time after the holder's next write.
func TestHeldUpWriteLandsOnce(t *testing.T) {
	for kind, handleOf := range handles() {
		for operation, write := range writes() {
			t.Run(kind+" "+operation, func(t *testing.T) {
				s, w := newStore(t, 1), &wire{}
				handle := handleOf(s.hold(), w.connect(t, s.cluster.Endpoints()))
				mustPut(t, handle, "k", "0")
				w.hold(1)
				if err := write(t.Context(), handle); err != nil {
					t.Fatalf("the write that was held up: %v", err)
				}
				mustPut(t, handle, "k", "acknowledged")
				if w.land(t) {
					t.Error("it was applied again after a later one")
				}
				if got, want := s.value("k"), "acknowledged"; got != want {
					t.Errorf("k is %q, want %q", got, want)
				}
			})
		}
	}
}

// No answer comes at all, and the caller gives up. The handle's next operation, even a
// read, makes sure that the write cannot be applied later.
func TestUnansweredWriteCannotLandLate(t *testing.T) {
	t.Parallel()
	for kind, handleOf := range handles() {
		for _, first := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, first write: %v", kind, first), func(t *testing.T) {
				s, w := newStore(t, 1), &wire{}
				handle := handleOf(s.hold(), w.connect(t, s.cluster.Endpoints()))
				if !first {
					mustPut(t, handle, "k", "0")
				} else if err := handle.Advance(t.Context()); err != nil { // the handle knows its claim
					t.Fatal(err)
				}
				if kind == "live" { // the handle's journal has a seal
					mustPut(t, handle, "other", "0")
				}
				w.hold(1)
				w.lose(true)
				if _, err := handle.Put(briefly(t), "k", []byte("lost")); !errors.Is(err, fencing.ErrUncertain) {
					t.Fatalf("got %v, want ErrUncertain", err)
				}
				if _, err := handle.Get(briefly(t), "k"); !errors.Is(err, fencing.ErrUnavailable) {
					t.Errorf("a read meanwhile: got %v, want ErrUnavailable", err)
				}
				w.lose(false)
				seen := string(mustGet(t, handle, "k").Value)
				if w.land(t) {
					t.Errorf("it was applied after a read that showed %q", seen)
				}
				mustPut(t, handle, "k", "acknowledged")
				if got, want := s.value("k"), "acknowledged"; got != want {
					t.Errorf("k is %q, want %q", got, want)
				}
			})
		}
	}
}

// The session ends while a read waits for a write that got no answer. The cluster still has
// the claim, so the write can be applied later, and the read must not say otherwise.
func TestSessionEndsWhileAReadWaits(t *testing.T) {
	t.Parallel()
	s, w := newStore(t, 1), &wire{}
	a, etcd := s.hold(), w.connect(t, s.cluster.Endpoints())
	session, end := context.WithCancel(t.Context())
	defer end()
	j, reading := newJournal(session, t, s.etcd, etcd, s.space), false
	held := func() error {
		err := session.Err()
		if reading { // the read started before the session ended
			end()
			j.Flush()
			w.lose(false)
		}
		return err
	}
	handle, err := kv.Live(etcd, kv.Grant{Sequencer: a.sequencer(), Claim: a.key, Held: held, Journal: j}, kv.Config{})
	if err != nil {
		t.Fatal(err)
	}
	w.hold(1)
	w.lose(true)
	if _, err := handle.Put(briefly(t), "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	reading = true
	record, err := handle.Get(t.Context(), "k")
	if landed := w.land(t); !landed || !errors.Is(err, session.Err()) {
		t.Errorf("read %q, %v; the write was then applied: %t; want the session's error, and true", record.Value, err, landed)
	}
}

// A service that was handed the sequencer is cut off during a write. The holder
// continues.
func TestServicesWriteCannotLandAfterTheHolders(t *testing.T) {
	s, w := newStore(t, 1), &wire{}
	a := s.hold()
	holder := a.live(s.etcd)
	mustPut(t, holder, "k", "0")
	service := handles()["bare"](a, w.connect(t, s.cluster.Endpoints()))
	mustGet(t, service, "k")
	w.hold(1)
	w.lose(true)
	if _, err := service.Put(briefly(t), "k", []byte("late")); !errors.Is(err, fencing.ErrUncertain) {
		t.Fatalf("got %v, want ErrUncertain", err)
	}
	mustPut(t, holder, "k", "acknowledged")
	if w.land(t) {
		t.Errorf("k is %q: the service's lost write was applied after the holder's", s.value("k"))
	}
}

// A read that gets no answer has changed nothing. The error says that it is safe to
// retry.
func TestLostReadIsUnavailable(t *testing.T) {
	s, w := newStore(t, 1), &wire{}
	handle := s.hold().live(w.connect(t, s.cluster.Endpoints()))
	w.lose(true)
	if _, err := handle.Get(briefly(t), "k"); !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	w.lose(false)
	mustPut(t, handle, "k", "1")
}

func TestEndedContextSendsNothing(t *testing.T) {
	s := newStore(t, 1)
	handle := s.hold().live(s.etcd)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	before := s.revision()
	if _, err := handle.Put(ctx, "k", []byte("1")); !errors.Is(err, context.Canceled) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want Canceled and not ErrUncertain", err)
	}
	if after := s.revision(); after != before {
		t.Errorf("revision went from %d to %d", before, after)
	}
}

// A proxy repeats every write, and the copy arrives first. Each write is applied once,
// and the caller learns the result and what the write has found.
func TestCopyArrivesFirst(t *testing.T) {
	for kind, handleOf := range handles() {
		t.Run(kind, func(t *testing.T) {
			s := newStore(t, 1)
			etcd, err := clientv3.New(clientv3.Config{Endpoints: s.cluster.Endpoints(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(repeat)}})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = etcd.Close() })
			handle := handleOf(s.hold(), etcd)
			for _, value := range []string{"1", "2", "3"} {
				old := mustGet(t, handle, "k")
				done, err := handle.Txn(t.Context(), kv.Txn{
					If:   []kv.Compare{kv.RevisionIs("k", old.Revision)},
					Then: []kv.Op{kv.Get("k"), kv.Put("k", []byte(value)), kv.Get("k")},
				})
				if err != nil || !done.Succeeded {
					t.Fatalf("write %s: %+v, %v", value, done, err)
				}
				if before, after := done.Records[0][0], done.Records[2][0]; string(before.Value) != string(old.Value) || string(after.Value) != value {
					t.Errorf("write %s found %q before it and %q after it, want %q and %q", value, before.Value, after.Value, old.Value, value)
				}
				done, err = handle.Txn(t.Context(), kv.Txn{If: []kv.Compare{kv.Missing("k")}, Then: []kv.Op{kv.Put("k", nil)}})
				if err != nil || done.Succeeded || string(done.Records[0][0].Value) != value {
					t.Errorf("a txn that is not met: %+v, %v, want the record as it is", done, err)
				}
			}
			if deleted, err := handle.Delete(t.Context(), "k"); err != nil || !deleted {
				t.Errorf("delete: %v, %v, want true", deleted, err)
			}
		})
	}
}

// Other services write between the arrival of the copy and that of the original.
func TestCopyArrivesBeforeOthersWrite(t *testing.T) {
	for _, others := range []int{1, 20} { // the last 16 are known without reading the history
		s := newStore(t, 1)
		a := s.hold()
		other := a.bare()
		etcd, err := clientv3.New(clientv3.Config{Endpoints: s.cluster.Endpoints(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(
			func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
				if txn, ok := req.(*pb.TxnRequest); ok && len(txn.Compare) > 0 {
					if err := invoke(ctx, method, proto.Clone(txn), &pb.TxnResponse{}, conn, opts...); err != nil {
						return err
					}
					for range others {
						if _, err := other.Put(ctx, "k", []byte("newer")); err != nil {
							return err
						}
					}
				}
				return invoke(ctx, method, req, reply, conn, opts...)
			})}})
		if err != nil {
			t.Fatal(err)
		}
		defer etcd.Close()
		handle, err := kv.New(etcd, a.sequencer(), kv.Config{})
		if err != nil {
			t.Fatal(err)
		}
		mustPut(t, handle, "k", "older")
		if got := s.value("k"); got != "newer" {
			t.Errorf("%d other writes: k is %q, want the newer value", others, got)
		}
	}
}

// repeat sends a copy before each transaction.
func repeat(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if txn, ok := req.(*pb.TxnRequest); ok {
		if err := invoke(ctx, method, proto.Clone(txn), &pb.TxnResponse{}, conn, opts...); err != nil {
			return err
		}
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}
