package kv_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/netfault"
)

// The holder, a service next to the cluster, and one that opens a handle for each request
// write continuously. A distant service still gets its turns.
func TestFarServiceGetsItsTurn(t *testing.T) {
	s := newStore(t, 1)
	a := s.hold()
	far := netfault.New(t, s.cluster.Endpoint(0))
	far.Delay(20 * time.Millisecond)
	distant, err := clientv3.New(clientv3.Config{Endpoints: []string{far.Addr()}})
	if err != nil {
		t.Fatal(err)
	}
	defer distant.Close()
	ctx, stop := context.WithCancel(t.Context())
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	holder, service := a.live(s.etcd), a.bare()
	for i, near := range []func() *kv.KV{func() *kv.KV { return holder }, func() *kv.KV { return service }, a.bare} {
		work.Go(func() {
			for ctx.Err() == nil {
				_, _ = near().Put(ctx, fmt.Sprint("near", i), nil)
			}
		})
	}
	handle, err := kv.New(distant, a.sequencer(), kv.Config{Timeout: 20 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	for range 5 {
		mustPut(t, handle, "far", "1")
	}
}

// A writer that has paused for a service clears its request, so that nobody pauses again.
func TestRequestToPauseIsFollowedOnce(t *testing.T) {
	s := newStore(t, 1)
	a := s.hold()
	turn := s.space.Turn(guard)
	if _, err := s.etcd.Put(t.Context(), turn, ""); err != nil {
		t.Fatal(err)
	}
	for range 100 { // a busy machine may not find the request at first
		mustPut(t, a.bare(), "k", "1")
		if resp, err := s.etcd.Get(t.Context(), turn); err == nil && len(resp.Kvs) == 0 {
			return
		}
	}
	t.Error("the request is still there")
}

// A caller times out while its write yields to others. The write is never sent.
func TestTimeEndsDuringThePause(t *testing.T) {
	s := newStore(t, 1)
	service := s.hold().bare()
	if _, err := s.etcd.Put(t.Context(), s.space.Turn(guard), ""); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := service.Put(ctx, "k", []byte("2")); !errors.Is(err, fencing.ErrUnavailable) || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}
