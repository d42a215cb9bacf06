package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// A claim is watched once it has been held for between watchDelay and twice that. Most locks are
	// released sooner, and never need a watch.
	watchDelay = 250 * time.Millisecond

	// claimsPerRead is how many claims are checked in one transaction; etcd allows 128 operations.
	claimsPerRead = 100

	// After each full batch of claims, the ClaimWatcher rests restFactor times as long as the batch took. After an
	// election, all clients re-create their watches, and must leave the members time for renewals.
	restFactor = 4

	// reopenPause is the average delay before a failed stream is reopened. It outlasts most of an election,
	// after which the fleet's renewals must come first. If the client has merely moved to another member, the
	// delay counts from when the stream was opened, so a single move leaves no gap.
	reopenPause = 2 * time.Second

	// maxCongestionPause caps the extra delay before reopening the stream while the members are congested, since some links are always slow.
	maxCongestionPause = 30 * time.Second
)

// ClaimWatcher notifies a client's holders when somebody else deletes their claims. It sends nothing while
// nothing changes.
//
// All claims are watched over one stream. A watch begins at the member's current revision, and the
// claim is read after that, so no deletion is missed. If the stream fails, or the client moves on to
// another member, all claims are watched and read anew. This is postponed while the members are congested,
// because renewals come first.
//
// Run uses one goroutine, and one more while a stream is open. A ClaimWatcher is safe for concurrent use.
type ClaimWatcher struct {
	conn *conn.Conn
	due  *time.Timer // fires when Run has to look for changes

	mu        sync.Mutex
	lastID    int64
	unwatched map[int64]*heldClaim // keyed by watch ID
	watched   map[int64]*heldClaim
	obsolete  []int64 // watches to cancel
	scheduled bool    // due was set, and Run has not looked since
}

type heldClaim struct {
	Entry
	id    int64
	since time.Time
	gone  func()
}

// NewClaimWatcher returns a ClaimWatcher. The caller must call Run.
func NewClaimWatcher(c *conn.Conn) *ClaimWatcher {
	return &ClaimWatcher{conn: c, due: time.NewTimer(watchDelay), unwatched: map[int64]*heldClaim{}, watched: map[int64]*heldClaim{}}
}

// Add monitors a claim until Remove is called with the returned ID. If the claim is deleted, gone is called,
// possibly more than once. gone must not block.
func (cw *ClaimWatcher) Add(e Entry, gone func()) (id int64) {
	cw.mu.Lock()
	defer cw.mu.Unlock()
	cw.lastID++
	cw.unwatched[cw.lastID] = &heldClaim{Entry: e, id: cw.lastID, since: time.Now(), gone: gone}
	cw.schedule()
	return cw.lastID
}

// Remove stops monitoring a claim.
func (cw *ClaimWatcher) Remove(id int64) {
	cw.mu.Lock()
	defer cw.mu.Unlock()
	delete(cw.unwatched, id)
	if cw.watched[id] != nil {
		delete(cw.watched, id)
		cw.obsolete = append(cw.obsolete, id)
	}
	cw.schedule()
}

// schedule runs the timer only while there are pending changes, so that a briefly held lock wakes no
// goroutine. The caller holds cw.mu.
func (cw *ClaimWatcher) schedule() {
	changes := len(cw.unwatched)+len(cw.obsolete) > 0
	switch {
	case changes && !cw.scheduled:
		cw.due.Reset(watchDelay)
	case !changes:
		cw.due.Stop()
	}
	cw.scheduled = changes
}

// Run monitors the claims until ctx ends.
func (cw *ClaimWatcher) Run(ctx context.Context) {
	pause := wait.Backoff{Min: reopenPause, Max: reopenPause}
	for {
		fresh, _, ok := cw.awaitChanges(ctx)
		if !ok {
			return
		}

		began := time.Now()
		moved := cw.conn.UntilMove()
		err := cw.stream(ctx, moved, fresh)
		// sim:reached claim watcher: a stream ends
		cw.unwatchAll()

		switch {
		case err == nil:
			continue
		case moved.Err() != nil:
			if left := pause.Next() - time.Since(began); left > 0 {
				wait.Sleep(ctx, left)
			}
		default:
			pause.Sleep(ctx)
		}
		// sim:reached claim watcher: it pauses between two streams
		cw.awaitCalm(ctx)
	}
}

// awaitCalm waits until the members are no longer congested, for at most maxCongestionPause.
func (cw *ClaimWatcher) awaitCalm(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxCongestionPause)
	defer cancel()
	for cw.conn.Congested() && wait.Sleep(ctx, wait.Jitter(reopenPause)) {
		// sim:reached claim watcher: it waits for congested members
	}
}

// awaitChanges waits until there are claims to watch, or watches to cancel. It returns false if ctx ends first.
func (cw *ClaimWatcher) awaitChanges(ctx context.Context) (fresh []*heldClaim, obsolete []int64, ok bool) {
	for ctx.Err() == nil {
		if fresh, obsolete = cw.takeChanges(); len(fresh)+len(obsolete) > 0 {
			return fresh, obsolete, true
		}
		select {
		case <-cw.due.C:
		case <-ctx.Done():
		}
	}
	return nil, nil, false
}

// takeChanges marks the claims that are old enough as watched, and returns them along with the watches to cancel.
func (cw *ClaimWatcher) takeChanges() (fresh []*heldClaim, obsolete []int64) {
	cw.mu.Lock()
	defer cw.mu.Unlock()

	now := time.Now()
	for id, claim := range cw.unwatched {
		if now.Sub(claim.since) >= watchDelay {
			delete(cw.unwatched, id)
			cw.watched[id] = claim
			fresh = append(fresh, claim)
		}
	}

	obsolete, cw.obsolete = cw.obsolete, nil
	cw.scheduled = false
	cw.schedule()
	return fresh, obsolete
}

// unwatchAll records that the stream has ended.
func (cw *ClaimWatcher) unwatchAll() {
	cw.mu.Lock()
	defer cw.mu.Unlock()
	maps.Copy(cw.unwatched, cw.watched)
	clear(cw.watched)
	cw.obsolete = nil
}

// stream watches the fresh claims, and later ones, over a single stream until moved ends. It returns nil
// when no claims are left, and otherwise the reason why the stream ended.
func (cw *ClaimWatcher) stream(running, moved context.Context, fresh []*heldClaim) error {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithCancel(running)
	defer cancel()
	stop := context.AfterFunc(moved, cancel)
	defer stop()

	stream, err := cw.conn.OpenWatchStream(ctx)
	if err != nil {
		return err
	}
	created := make(chan struct{}, claimsPerRead)
	work.Go(func() {
		defer cancel()
		cw.receive(stream, created)
	})

	for {
		for claims := range slices.Chunk(fresh, claimsPerRead) {
			began := time.Now()
			if err := cw.watch(ctx, stream, claims, created); err != nil {
				return err
			}
			// The read must outlive the stream, or a client that keeps moving would never learn that a claim is gone.
			if err := cw.check(running, claims); err != nil {
				return err
			}
			if len(claims) == claimsPerRead {
				wait.Sleep(ctx, restFactor*time.Since(began))
			}
		}

		var obsolete []int64
		var ok bool
		if fresh, obsolete, ok = cw.awaitChanges(ctx); !ok {
			return ctx.Err()
		}
		if cw.idle() {
			return nil
		}

		for _, id := range obsolete {
			request := &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}
			if err := stream.Send(&pb.WatchRequest{RequestUnion: request}); err != nil {
				return err
			}
		}
	}
}

func (cw *ClaimWatcher) idle() bool {
	cw.mu.Lock()
	defer cw.mu.Unlock()
	return len(cw.watched) == 0
}

// watch returns when the member has confirmed a watch for each of the claims.
func (cw *ClaimWatcher) watch(ctx context.Context, stream pb.Watch_WatchClient, claims []*heldClaim, created <-chan struct{}) error {
	for _, claim := range claims {
		create := &pb.WatchCreateRequest{WatchId: claim.id, Key: []byte(claim.Key)}
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NOPUT)
		if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
			return err
		}
	}

	for range claims {
		select {
		case <-created:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// check reads claims, and reports those that are gone.
func (cw *ClaimWatcher) check(ctx context.Context, claims []*heldClaim) error {
	var reads []clientv3.Op
	for _, claim := range claims {
		reads = append(reads, clientv3.OpGet(claim.Key, clientv3.WithKeysOnly()))
	}
	resp, err := cw.conn.Read(conn.SkipClusterIDRecheck(ctx), "read claims", conn.Txn{Then: reads})
	if err != nil {
		return err
	}

	for i, claim := range claims {
		if found := Found(resp.Responses[i]); len(found) == 0 || found[0].CreateRevision != int64(claim.Token) {
			claim.gone()
		}
	}
	return nil
}

// receive passes on what the member sends, until the stream fails or the member refuses or cancels a watch.
func (cw *ClaimWatcher) receive(stream pb.Watch_WatchClient, created chan<- struct{}) {
	for {
		resp, err := stream.Recv()
		if err != nil {
			return
		}

		cw.mu.Lock()
		claim := cw.watched[resp.WatchId]
		cw.mu.Unlock()

		switch {
		case resp.Canceled && (resp.Created || claim != nil):
			return
		case resp.Created:
			created <- struct{}{}
		case claim != nil && len(resp.Events) > 0:
			// A member that is behind may also report the deletion of an earlier claim with the same key.
			if last := resp.Events[len(resp.Events)-1]; last.Kv.ModRevision > int64(claim.Token) {
				// sim:reached claim watcher: a watch shows a holder its loss
				claim.gone()
			}
		}
	}
}
