package kv

import (
	"context"
	random "math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// A service's write fails if the fence has changed since the service last saw it. So a
// service that is far from the cluster would never get its turn while others write without
// a break. After some attempts, it therefore asks them to pause: it puts a key that busy
// writers poll.
const (
	patience  = 300 * time.Millisecond // before a service asks, and before it asks again
	lookEvery = 100 * time.Millisecond
	longPause = 500 * time.Millisecond // enough for a round trip of 100 ms
)

// turns is what a handle knows of requests to pause.
type turns struct {
	lookAt time.Time // the next time to look; zero before the first write
	seen   int64     // the revision of the last request, whether it is the handle's own or not
	until  time.Time // the end of the pause
}

// giveWay pauses if another writer has asked for that.
func (kv *KV) giveWay(ctx context.Context) {
	kv.mu.Lock()
	now := time.Now()
	look := now.After(kv.turns.lookAt)
	if look {
		look, kv.turns.lookAt = !kv.turns.lookAt.IsZero(), now.Add(lookEvery)
	}
	kv.mu.Unlock()
	if look {
		kv.lookForRequest(ctx)
	}
	kv.mu.Lock()
	pause, seen := time.Until(kv.turns.until), kv.turns.seen
	kv.mu.Unlock()
	if pause > 0 && outcome.Pause(ctx, pause) {
		kv.forgetRequest(ctx, seen)
	}
}

// forgetRequest deletes a request that has been followed, so that nobody pauses for it later.
func (kv *KV) forgetRequest(ctx context.Context, seen int64) {
	key := kv.space.Turn(kv.seq.Lock)
	_, _ = outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", seen)).Then(clientv3.OpDelete(key)).Commit()
	})
}

func (kv *KV) lookForRequest(ctx context.Context) {
	key := kv.space.Turn(kv.seq.Lock)
	ctx, cancel := context.WithTimeout(ctx, patience) // the write is more important
	defer cancel()
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return kv.etcd.Get(ctx, key, clientv3.WithSerializable())
	})
	if err == nil && len(resp.Kvs) > 0 {
		kv.notice(resp.Kvs[0])
	}
}

// notice begins a pause if a request is new. request may be nil.
func (kv *KV) notice(request *mvccpb.KeyValue) {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	if request.GetModRevision() > max(kv.turns.seen, int64(kv.seq.Token)) {
		kv.turns.seen, kv.turns.until = request.ModRevision, time.Now().Add(longPause)
	}
}

// askForPause asks everybody else who writes behind this lock to pause. When they do, it
// reads the fence's revision for the next write.
func (kv *KV) askForPause(ctx context.Context, doing string) error {
	ifs, put := kv.alive(), clientv3.OpPut(kv.space.Turn(kv.seq.Lock), "")
	resp, err := outcome.Ask(ctx, kv.config.Members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return kv.etcd.Txn(ctx).If(ifs...).Then(put).Commit()
	})
	if err == nil {
		kv.mu.Lock()
		kv.turns.seen = resp.Header.Revision
		kv.mu.Unlock()
		outcome.Pause(ctx, lookEvery+random.N(lastPause)) // others may have asked, too
	}
	found, err := kv.look(ctx, doing)
	if err == nil {
		kv.learn(found.fence.GetModRevision(), string(found.last.GetValue()))
	}
	return err
}
