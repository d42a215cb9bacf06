//go:build long

package sessiontxn_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/sessiontxn"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	huntTime    = 6 * time.Second
	huntWriters = 12
)

// Requests and answers are lost, delayed and repeated, members are killed, and sessions
// end. The store must agree with what writers were told: each acknowledged write was
// applied once, and no others were.
func TestHunt(t *testing.T) {
	t.Parallel()
	seed := rand.Uint64()
	t.Logf("seed %d", seed)

	cluster := clustertest.StartConfig(t, clustertest.Config{Election: 300 * time.Millisecond, Heartbeat: 30 * time.Millisecond})
	h := &hunt{t: t, seed: seed, cluster: cluster, etcd: cluster.Client(t)}
	ctx, cancel := context.WithTimeout(t.Context(), huntTime)
	defer cancel()

	var writers sync.WaitGroup
	for i := range 3 { // sessions
		writers.Go(func() { h.session(ctx, i) })
	}

	for random := rand.New(rand.NewPCG(seed, 0)); ctx.Err() == nil; {
		i := random.IntN(3)
		h.cluster.Kill(i)
		wait.Sleep(ctx, time.Duration(random.IntN(1000))*time.Millisecond)
		h.cluster.Restart(i)
		wait.Sleep(ctx, time.Duration(random.IntN(1000))*time.Millisecond)
	}

	writers.Wait()
	h.check()
}

// hunt is the state of TestHunt.
type hunt struct {
	t       *testing.T
	seed    uint64
	cluster *clustertest.Cluster
	etcd    *clientv3.Client // for repeated requests

	mu         sync.Mutex
	duplicates []*pb.TxnRequest
	writes     []*sessiontxn.Write
	sessions   int
}

// session writes through a series of sessions. Each is revoked, ended locally, or abandoned, at random.
func (h *hunt) session(ctx context.Context, i int) {
	random := rand.New(rand.NewPCG(h.seed, uint64(i)+1))
	for n := 0; ctx.Err() == nil; n++ {
		s := newSession(h.t, h.cluster)
		s.conn.SetHedging(true)
		s.inject(h.fault(rand.New(rand.NewPCG(h.seed, random.Uint64()))))

		life, cancel := context.WithTimeout(ctx, time.Duration(500+random.IntN(2000))*time.Millisecond)
		var writers sync.WaitGroup
		for w := range huntWriters / 3 {
			random := rand.New(rand.NewPCG(h.seed, random.Uint64()))
			writers.Go(func() { h.write(life, s, random, fmt.Sprintf("%d/%d/%d", i, n, w)) })
		}
		<-life.Done()
		cancel()

		switch random.IntN(3) {
		case 0:
			s.revoke()
		case 1:
			s.end()
		}
		writers.Wait()
		s.Flush()

		h.mu.Lock()
		h.sessions++
		h.mu.Unlock()
	}
}

// write puts its own keys, once each, behind a lock that other writers also use.
func (h *hunt) write(ctx context.Context, s *session, random *rand.Rand, name string) {
	for n := 0; ctx.Err() == nil; n++ {
		lock := fmt.Sprintf("lock%d", random.IntN(3))
		w := putBehind(lock, fmt.Sprintf("hunt/%s/%d", name, n))
		if random.IntN(4) == 0 {
			w = sessiontxn.NewWrite(sessiontxn.Request{Locks: w.Locks, Then: w.Then}) // without the fence
			w.If = []clientv3.Cmp{clientv3.Compare(clientv3.Version("nothing"), "=", random.Int64N(2))}
		}

		waiting, cancel := context.WithTimeout(context.Background(), time.Duration(random.IntN(500))*time.Millisecond)
		_ = s.Do(waiting, w)
		cancel()

		h.mu.Lock()
		h.writes = append(h.writes, w)
		h.mu.Unlock()
	}
}

// fault interferes with one request in four.
func (h *hunt) fault(random *rand.Rand) grpcfault.Fault {
	return func(r grpcfault.Request) error {
		h.mu.Lock()
		what := random.IntN(24)
		h.duplicates = append(h.duplicates, r.Txn)
		h.mu.Unlock()

		switch what {
		case 0:
			return grpcfault.Hang(r)
		case 1:
			return grpcfault.LoseAnswer(r)
		case 2:
			return status.Error(codes.Unavailable, "connection refused")
		case 3:
			wait.Sleep(r.Ctx, 150*time.Millisecond)
		case 4:
			h.repeat()
		case 5:
			return rpctypes.ErrGRPCPermissionDenied
		}
		return r.Send()
	}
}

// repeat delivers a duplicate of an earlier request, like a proxy.
func (h *hunt) repeat() {
	h.mu.Lock()
	txn := h.duplicates[rand.IntN(len(h.duplicates))]
	h.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, _ = pb.NewKVClient(h.etcd.ActiveConnection()).Txn(ctx, txn)
}

// check compares the store with what writers were told, after all duplicates have arrived.
func (h *hunt) check() {
	for range 200 {
		h.repeat()
	}

	found, err := h.etcd.Get(bounded(h.t), "hunt/", clientv3.WithPrefix())
	if err != nil {
		h.t.Fatal(err)
	}
	times := map[string]int64{}
	for _, kv := range found.Kvs {
		times[string(kv.Key)] = kv.Version
	}

	told := map[string]int{}
	for _, w := range h.writes {
		awaitWrite(h.t, w)
		key := string(w.Then[0].KeyBytes())
		var landed int64
		switch {
		case errors.Is(w.Err, sessiontxn.ErrUnknown):
			told["unknown"]++
			continue
		case w.Applied:
			told["applied"]++
			landed = 1
		default:
			told["not applied"]++
		}
		if got := times[key]; got != landed {
			h.t.Errorf("%s: told applied = %t, %v; it has landed %d times", key, w.Applied, w.Err, got)
		}
	}
	h.t.Logf("told %v in %d sessions", told, h.sessions)

	// Only the last transaction of a session can stay unknown, and it has at most one write of each of the session's writers.
	if most := h.sessions * huntWriters / 3; told["applied"] == 0 || told["unknown"] > most {
		h.t.Errorf("told %v: want some to be applied, and at most %d unknown", told, most)
	}
}
