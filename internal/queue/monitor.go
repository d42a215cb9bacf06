package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/conn"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// monitorDelay is how long a claim is held before it is watched, at least; at most twice as long.
	// Most locks are released before that, and cost no watch.
	monitorDelay = 250 * time.Millisecond

	// claimsPerRead is how many claims are checked in one transaction; etcd allows 128 operations.
	claimsPerRead = 100

	// restFactor is how much longer the Monitor rests between these than it has worked. After an election, a
	// whole fleet watches its claims anew, and must leave the members time for its renewals.
	restFactor = 4

	// monitorPause is the average pause before a stream that has failed is opened again. It outlasts most of
	// an election, in which a client moves several times, and a fleet's renewals must come first.
	monitorPause = 2 * time.Second
)

// Monitor tells the holders of a client when somebody else deletes their claims. It sends nothing while
// nothing changes.
//
// All claims are watched over one stream. A watch begins at the member's current revision, and the
// claim is read after that, so no deletion is missed. If the stream fails, or the client moves on to
// another member, all claims are watched and read anew.
//
// Run has one goroutine, and two more while there is a stream. A Monitor is safe for concurrent use.
type Monitor struct {
	conn    *conn.Conn
	changed chan struct{} // there is something for Run to do
	prefix  *string       // see conn.KeyPrefix; nil until it is known; belongs to Run

	mu        sync.Mutex
	lastID    int64
	unwatched map[int64]*heldClaim // by the ID of its watch
	watched   map[int64]*heldClaim
	obsolete  []int64 // watches to cancel
}

type heldClaim struct {
	Entry
	id    int64
	lease clientv3.LeaseID
	since time.Time
	gone  func()
}

// NewMonitor returns a Monitor. The caller must call Run.
func NewMonitor(c *conn.Conn) *Monitor {
	return &Monitor{conn: c, changed: make(chan struct{}, 1), unwatched: map[int64]*heldClaim{}, watched: map[int64]*heldClaim{}}
}

// Add monitors a claim until Remove is called with the result. If the claim is deleted, it calls gone,
// perhaps more than once. gone must not block.
func (m *Monitor) Add(e Entry, lease clientv3.LeaseID, gone func()) (id int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lastID++
	m.unwatched[m.lastID] = &heldClaim{Entry: e, id: m.lastID, lease: lease, since: time.Now(), gone: gone}
	m.signal()
	return m.lastID
}

// Remove stops monitoring a claim.
func (m *Monitor) Remove(id int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.unwatched, id)
	if m.watched[id] != nil {
		delete(m.watched, id)
		m.obsolete = append(m.obsolete, id)
		m.signal()
	}
}

func (m *Monitor) signal() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// Run monitors the claims until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	pause := wait.Backoff{Min: monitorPause, Max: monitorPause}
	for {
		fresh, _, ok := m.awaitChanges(ctx)
		if !ok {
			return
		}
		err := m.stream(ctx, fresh)
		m.unwatchAll()
		if err != nil {
			pause.Sleep(ctx)
		}
	}
}

// awaitChanges waits until there are claims to watch, or watches to cancel. It returns false if ctx ends first.
func (m *Monitor) awaitChanges(ctx context.Context) (fresh []*heldClaim, obsolete []int64, ok bool) {
	for ctx.Err() == nil {
		fresh, obsolete, young := m.takeChanges()
		if len(fresh)+len(obsolete) > 0 {
			return fresh, obsolete, true
		}
		if young == 0 {
			select {
			case <-m.changed:
			case <-ctx.Done():
			}
		}
		wait.Sleep(ctx, monitorDelay)
	}
	return nil, nil, false
}

// takeChanges counts the claims that are old enough as watched, and returns how many are not.
func (m *Monitor) takeChanges() (fresh []*heldClaim, obsolete []int64, young int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for id, claim := range m.unwatched {
		if now.Sub(claim.since) >= monitorDelay {
			delete(m.unwatched, id)
			m.watched[id] = claim
			fresh = append(fresh, claim)
		}
	}
	obsolete, m.obsolete = m.obsolete, nil
	return fresh, obsolete, len(m.unwatched)
}

// unwatchAll records that the stream has ended.
func (m *Monitor) unwatchAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.Copy(m.unwatched, m.watched)
	clear(m.watched)
	m.obsolete = nil
}

// stream watches the fresh claims and later ones over one stream. It returns nil when none is left, and
// otherwise why the stream has ended.
func (m *Monitor) stream(ctx context.Context, fresh []*heldClaim) error {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	moved := m.conn.Moved()
	work.Go(func() {
		select {
		case <-moved:
			cancel()
		case <-ctx.Done():
		}
	})
	stream, err := m.conn.OpenWatchStream(ctx)
	if err != nil {
		return err
	}
	created := make(chan struct{}, claimsPerRead)
	work.Go(func() {
		defer cancel()
		m.receive(stream, created)
	})

	for {
		for claims := range slices.Chunk(fresh, claimsPerRead) {
			began := time.Now()
			if err := m.watch(ctx, stream, claims, created); err != nil {
				return err
			}
			if err := m.check(ctx, claims); err != nil {
				return err
			}
			if len(claims) == claimsPerRead {
				wait.Sleep(ctx, restFactor*time.Since(began))
			}
		}
		var obsolete []int64
		var ok bool
		if fresh, obsolete, ok = m.awaitChanges(ctx); !ok {
			return ctx.Err()
		}
		if m.idle() {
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

func (m *Monitor) idle() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.watched) == 0
}

// watch returns when the member has confirmed a watch for each of the claims.
func (m *Monitor) watch(ctx context.Context, stream pb.Watch_WatchClient, claims []*heldClaim, created <-chan struct{}) error {
	for _, claim := range claims {
		key, err := m.storedKey(ctx, claim)
		if err != nil {
			return err
		}
		create := &pb.WatchCreateRequest{WatchId: claim.id, Key: key}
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

// storedKey returns a claim's key as the members know it. That may be wrong if the claim is gone.
func (m *Monitor) storedKey(ctx context.Context, claim *heldClaim) ([]byte, error) {
	if m.prefix == nil {
		prefix, found, err := m.conn.KeyPrefix(ctx, claim.lease, claim.Key)
		if !found {
			return []byte(claim.Key), err
		}
		m.prefix = &prefix
	}
	return []byte(*m.prefix + claim.Key), nil
}

// check reads claims, and reports those that are gone.
func (m *Monitor) check(ctx context.Context, claims []*heldClaim) error {
	var reads []clientv3.Op
	for _, claim := range claims {
		reads = append(reads, clientv3.OpGet(claim.Key, clientv3.WithKeysOnly()))
	}
	resp, err := m.conn.Send(ctx, conn.Txn{Then: reads})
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
func (m *Monitor) receive(stream pb.Watch_WatchClient, created chan<- struct{}) {
	for {
		resp, err := stream.Recv()
		if status.Code(err) == codes.Unavailable {
			m.conn.NoteFailure()
		}
		if err != nil {
			return
		}
		m.mu.Lock()
		claim := m.watched[resp.WatchId]
		m.mu.Unlock()
		switch {
		case resp.Canceled && (resp.Created || claim != nil):
			return
		case resp.Created:
			created <- struct{}{}
		case claim != nil && len(resp.Events) > 0:
			// A member that is behind also shows the end of an earlier claim with the same key.
			if last := resp.Events[len(resp.Events)-1]; last.Kv.ModRevision > int64(claim.Token) {
				claim.gone()
			}
		}
	}
}
