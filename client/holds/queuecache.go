package holds

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// queueCache is a copy of a queue that one watch keeps up to date for all callers that
// wait in it: with 2,000 of them, the queue is still read only once.
type queueCache struct {
	holds *Holds
	name  string
	users int // under Holds.mu
	ctx   context.Context
	stop  context.CancelFunc

	mu       sync.Mutex
	queue    claims.Queue
	claims   []queue.Claim            // the oldest first
	tokens   map[string]fencing.Token // of the claims, by key
	revision int64                    // of the last change seen
	changed  map[fencing.Token]chan struct{}
}

// checkEvery is how often to check that the member that serves the caches still answers.
const checkEvery = 250 * time.Millisecond

// look returns these values instead of the number of claims ahead.
const (
	first  = 0  // the claim holds
	unseen = -1 // the watch has not shown it yet
	unsure = -2 // the claim is gone, or the watch has ended: read the queue
)

// awaitTurn returns true when the claim holds, and false if the queue must be read to find
// out. When waiting ends first, it returns a *LockedError. It keeps c up to date.
func (h *Holds) awaitTurn(ctx, waiting context.Context, q claims.Queue, c *queue.Claim) (held bool, err error) {
	cache := h.join(ctx, q)
	defer h.leave(cache)
	over := waiting.Done()
	for {
		ahead, changed, err := cache.look(c)
		switch {
		case ahead == first, ahead == unsure:
			return ahead == first, nil
		case ctx.Err() != nil:
			return false, ctx.Err()
		case waiting.Err() != nil && ahead != unseen:
			return false, err
		case waiting.Err() != nil:
			over = nil
		}
		select {
		case <-changed:
		case <-over:
		case <-ctx.Done():
		}
	}
}

// look returns how many claims are ahead, or one of the constants above; a channel that is
// closed when the caller should look again; and the error for a caller that stops waiting.
func (cache *queueCache) look(c *queue.Claim) (ahead int, changed <-chan struct{}, _ error) {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	ahead, there := cache.find(c.Token)
	switch {
	case cache.ctx.Err() != nil, !there && cache.revision >= int64(c.Token):
		return unsure, nil, nil
	case !there:
		ahead = unseen
	default:
		if *c = cache.claims[ahead]; ahead < cache.queue.Holding(cache.claims) {
			return first, nil, nil
		}
	}
	if cache.changed[c.Token] == nil {
		cache.changed[c.Token] = make(chan struct{})
	}
	if len(cache.claims) == 0 {
		return ahead, cache.changed[c.Token], nil
	}
	return ahead, cache.changed[c.Token], &LockedError{cache.claims[0], ahead, cache.queue.Kind}
}

// find returns the position of the claim with a token. The caller holds cache.mu.
func (cache *queueCache) find(token fencing.Token) (i int, found bool) {
	return slices.BinarySearchFunc(cache.claims, token, func(c queue.Claim, token fencing.Token) int { return cmp.Compare(c.Token, token) })
}

// decode decodes a claim, and notes its token. The caller holds cache.mu.
func (cache *queueCache) decode(found *mvccpb.KeyValue) queue.Claim {
	c := claims.Read(cache.queue.Lock, found)
	c.ClaimValue = c.Abridged()
	cache.tokens[c.Key] = c.Token
	return c
}

// tell wakes the callers that wait with a claim. The caller holds cache.mu.
func (cache *queueCache) tell(token fencing.Token) {
	if changed := cache.changed[token]; changed != nil {
		close(changed)
		delete(cache.changed, token)
	}
}

// join returns the cache of a queue, and starts it if there is none. Users do not share
// caches, so that no one reads a queue with another user's rights.
func (h *Holds) join(ctx context.Context, q claims.Queue) *queueCache {
	user, _ := metadata.FromOutgoingContext(ctx)
	name := fmt.Sprint(q.Prefix, user)
	h.mu.Lock()
	defer h.mu.Unlock()
	cache := h.caches[name]
	if !h.checking && len(h.etcd.Endpoints()) > 1 {
		h.checking = true
		h.work.Go(h.checkMember)
	}
	if cache == nil || cache.ctx.Err() != nil {
		cache = &queueCache{holds: h, name: name, queue: q, changed: map[fencing.Token]chan struct{}{}}
		cache.ctx, cache.stop = context.WithCancel(context.WithoutCancel(ctx))
		cache.tokens = map[string]fencing.Token{}
		h.caches[name] = cache
		h.work.Go(func() { h.catch(cache.follow) })
	}
	cache.users++
	return cache
}

// leave ends the cache when its last caller leaves.
func (h *Holds) leave(cache *queueCache) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if cache.users--; cache.users == 0 {
		cache.stop()
	}
}

// checkMember sends a request every checkEvery while there are caches. If a member hangs,
// another one answers, and the caches start again there.
func (h *Holds) checkMember() {
	for generation := h.members.Generation(); ; {
		outcome.Pause(context.Background(), checkEvery)
		h.mu.Lock()
		now := h.members.Generation()
		for _, cache := range h.caches {
			if now != generation {
				cache.stop()
			}
		}
		more := len(h.caches) > 0
		generation, h.checking = now, more
		h.mu.Unlock()
		if !more {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), Patience)
		h.catch(func() { _, _ = h.read(ctx, clientv3.OpGet(h.space.Queue(""))) })
		cancel()
	}
}

// follow keeps a cache up to date until no caller waits in it or its watch ends. Callers
// that still wait then read the queue, and start another cache.
func (cache *queueCache) follow() {
	defer cache.end()
	// Watch from now on, not from a revision: etcd serves past events only every 100 ms.
	watch := cache.holds.etcd.Watch(cache.holds.members.Stream(cache.ctx), cache.queue.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	for resp := range watch {
		err := resp.Err()
		if resp.Created && err == nil {
			err = cache.holds.limited(cache.ctx, cache.begin)
		}
		if err != nil || !cache.apply(resp.Events) {
			return
		}
	}
}

// end removes a cache, and wakes the callers that wait in it.
func (cache *queueCache) end() {
	cache.holds.mu.Lock()
	defer cache.holds.mu.Unlock()
	cache.stop()
	if cache.holds.caches[cache.name] == cache {
		delete(cache.holds.caches, cache.name)
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	for token := range cache.changed {
		cache.tell(token)
	}
}

func (cache *queueCache) begin() error {
	q, err := cache.holds.queueWithLimit(cache.ctx, cache.queue.Lock, cache.queue.Kind, 0)
	if err != nil {
		return err
	}
	found, err := cache.holds.read(cache.ctx, clientv3.OpGet(q.Prefix, clientv3.WithPrefix()))
	if err != nil {
		return err
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	cache.queue, cache.revision = q, found.Header.Revision
	for _, kv := range found.Kvs {
		cache.claims = append(cache.claims, cache.decode(kv))
	}
	queue.Sort(cache.claims)
	for token := range cache.changed {
		cache.tell(token)
	}
	return nil
}

// apply applies changes of claims. It returns false if the limit of a semaphore has
// changed. In that case, the cache has to start again.
func (cache *queueCache) apply(events []*clientv3.Event) bool {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	from := cache.revision
	for _, e := range events {
		cache.revision = max(cache.revision, e.Kv.ModRevision)
		key := string(e.Kv.Key)
		token, known := cache.tokens[key]
		switch {
		case strings.HasSuffix(key, "/limit"):
			return false
		case e.Kv.ModRevision <= from:
		case e.Type == clientv3.EventTypeDelete && known:
			delete(cache.tokens, key)
			cache.tell(token)
		case e.Type == clientv3.EventTypePut && known:
			i, _ := cache.find(token)
			for cache.claims[i].Key != key { // keys that were put in one transaction have the same token
				i++
			}
			cache.claims[i] = cache.decode(e.Kv)
		case e.Type == clientv3.EventTypePut:
			cache.claims = append(cache.claims, cache.decode(e.Kv))
			cache.tell(fencing.Token(e.Kv.CreateRevision))
		}
	}
	if len(cache.claims) > len(cache.tokens) { // one pass for all deletions: a lease may have had very many claims
		cache.claims = slices.DeleteFunc(cache.claims, func(c queue.Claim) bool { return cache.tokens[c.Key] != c.Token })
	}
	for _, c := range cache.claims[:cache.queue.Holding(cache.claims)] {
		cache.tell(c.Token)
	}
	return true
}
