package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/journal"
	"github.com/fencelock/fencelock/internal/engine/queue"
)

// enqueueAny is enqueue for a request with Any: it puts one claim, into a queue that is empty.
//
// The cluster makes the choice, in one transaction: if the first queue is empty, put the claim there, else if
// the second is empty, and so on. If the callers chose, those that arrive together would collide, and need several rounds.
//
// Until the choice is known, the ticket has an entry for each queue. If it is withdrawn in that time, it deletes
// all of them, which does nothing to those that were not put.
func (t *ticket) enqueueAny(ctx context.Context) (queue.Position, error) {
	for {
		put := t.newPutAny()
		if err := t.session.journal.Do(ctx, put); errors.Is(err, journal.ErrUnanswered) {
			return queue.Position{}, err // withdraw waits for the outcome
		}
		t.recordPut()
		if put.Err != nil {
			return queue.Position{}, put.Err
		}
		chosen, err := t.findChosen(ctx, put)
		if err != nil {
			return queue.Position{}, err
		}
		t.keepOnly(chosen)
		if chosen >= 0 {
			return queue.Position{Revision: put.Revision}, nil
		}

		// The write has not waited for this client's own releases, which would delay most grants by a commit. This read does.
		free, err := t.session.client.freeLocks(ctx, t.request.names)
		if err != nil {
			return queue.Position{}, err
		}
		if len(free) == 0 {
			return queue.Position{}, &LockedError{what: "each of the " + t.request.String()}
		}
	}
}

// newPutAny chooses the keys of the claims, and returns the write that puts the first one whose queue is empty.
func (t *ticket) newPutAny() *journal.Write {
	names := slices.Clone(t.request.names)
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	for _, name := range names {
		t.addEntry(name)
	}
	var chain []clientv3.Op
	for _, e := range slices.Backward(t.entries) {
		empty := clientv3.Compare(clientv3.CreateRevision(e.Prefix()), "=", 0).WithPrefix()
		_, put := e.Enqueue(e.Key, t.value, t.session.lease.ID)
		chain = []clientv3.Op{clientv3.OpTxn([]clientv3.Cmp{empty}, []clientv3.Op{put}, chain)}
	}
	t.put = &journal.Write{Locks: names, Then: chain, Enqueues: true, Independent: true}
	return t.put
}

// findChosen returns the index of the entry that was put, or -1. If the answer was lost, it reads their keys.
func (t *ticket) findChosen(ctx context.Context, put *journal.Write) (int, error) {
	if put.Responses != nil {
		return firstSucceeded(put.Responses), nil
	}
	var reads []clientv3.Op
	for _, e := range t.entries {
		reads = append(reads, clientv3.OpGet(e.Key, clientv3.WithKeysOnly()))
	}
	resp, err := t.session.conn.Read(ctx, "find its claim", conn.Txn{Then: reads})
	if err != nil {
		return -1, err
	}
	return slices.IndexFunc(resp.Responses, func(read *pb.ResponseOp) bool {
		found := queue.Found(read)
		return len(found) > 0 && found[0].CreateRevision == put.Revision
	}), nil
}

// firstSucceeded returns the depth of the first transaction in a chain whose compare held, or -1.
func firstSucceeded(chain []*pb.ResponseOp) int {
	for depth := 0; len(chain) > 0; depth++ {
		txn := chain[0].GetResponseTxn()
		if txn.Succeeded {
			return depth
		}
		chain = txn.Responses
	}
	return -1
}

// keepOnly forgets all entries but the one with the given index, and makes the ticket that of a request for this lock
// alone. With -1, it forgets all of them.
func (t *ticket) keepOnly(chosen int) {
	entries, slots := t.entries, t.slots
	t.entries, t.slots = nil, nil
	for i, e := range entries {
		if i != chosen {
			t.session.slots.free(e.Prefix(), slots[i])
			continue
		}
		t.entries, t.slots = []queue.Entry{e}, []int{slots[i]}
		t.request.names = []string{e.Lock}
	}
}
