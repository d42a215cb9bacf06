package leases

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdwait "go.etcd.io/etcd/pkg/v3/wait"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Only the leader knows when a lease expires. A new leader gives each lease the seconds of its
// last checkpoint, or its whole TTL if it has none. So the leader writes checkpoints for the leases
// that are meant to run out: holds, and all with a TTL above longTTL. Sessions get
// none, and their renewals stay in the leader's memory. No wall clock is involved.
//
// The invariant: at every index of the Raft log, a lease's checkpoint is at least what is left of
// its last acknowledged renewal. Three rules keep it.
//
//  1. etcd calls beforeRenew only for a lease that has a checkpoint. So the first checkpoint is the
//     whole TTL, which is always safe, and the countdown begins once that has been applied. Every
//     renewal is either older than the countdown or seen by it.
//  2. A checkpoint is computed and handed to Raft under one mutex, under which renewals also restart
//     the countdown. If a lower checkpoint may be in the log, the renewal writes the whole TTL behind
//     it, and is acknowledged only when that has been applied.
//  3. A proposal carries the term in which it was computed. Raft drops it in any other term, instead
//     of forwarding it to a leader that may have renewed the lease since.
//
// etcd's own checkpoints are ignored. They are five minutes apart, cover sessions too, keep neither
// rule 2 nor rule 3, and a renewal succeeds even if its checkpoint could not be cleared.

const (
	// longTTL is the TTL in seconds above which any lease gets checkpoints, as in etcd.
	longTTL = 300

	// checkpointTick is the interval at which the leader looks for checkpoints that are due.
	checkpointTick = time.Second

	// maxLag is how many seconds a checkpoint may fall behind. It is one second more than the renewal
	// interval at the default TTL of 15 s, so that regular renewals need no write.
	maxLag = 6

	// checkpointBatch limits the initial checkpoints of one tick, and separately the later checkpoints. All share
	// one entry of at most 20 bytes per lease. If more are due, the checkpoints that lag most go first.
	checkpointBatch = 1000
)

// Checkpointer writes the checkpoints of leases while its member is the leader.
type Checkpointer struct {
	server  *etcdserver.EtcdServer
	lessor  lease.Lessor
	results etcdwait.Wait // delivers the results of applied requests, keyed by ID

	leaving chan struct{} // closed by Flush
	done    chan struct{} // closed when Run has ended

	sessions map[*lease.Lease]bool // leases that are known to need no checkpoints; only Run uses it

	mu         sync.Mutex
	term       uint64                      // the term in which the member leads, or 0; the fields below are reset when it changes
	scanned    uint64                      // the applied index at the last scan
	countdowns map[*lease.Lease]*countdown // keyed by pointer, because lease IDs can be reused
}

// countdown is what the leader knows about a lease that gets checkpoints.
type countdown struct {
	ends   time.Time // no acknowledged renewal lasts longer; zero until the first checkpoint has been applied
	stored int64     // seconds in the last checkpoint, applied or not
	last   *proposal // the proposal that carried the last checkpoint; nil if that was in an earlier term
}

// settled reports whether the last checkpoint has been applied, so that it is neither in flight nor lost.
func (d *countdown) settled() bool { return d.last == nil || d.last.applied.Load() }

// proposal is one entry with checkpoints that was handed to Raft.
type proposal struct {
	id      uint64
	result  <-chan any
	deposed <-chan struct{} // closed when there is another leader
	applied atomic.Bool
}

// NewCheckpointer takes the place of etcd's checkpointer. The lessor has a method for that, but the
// server exposes neither the lessor nor the results of requests.
func NewCheckpointer(server *etcdserver.EtcdServer) *Checkpointer {
	c := &Checkpointer{
		server:  server,
		lessor:  etcdinternals.Lessor(server),
		results: etcdinternals.Results(server),
		leaving: make(chan struct{}),
		done:    make(chan struct{}),
	}

	c.lessor.SetCheckpointer(func(ctx context.Context, req *pb.LeaseCheckpointRequest) error {
		if first := req.Checkpoints[0]; first.Remaining_TTL == 0 { // etcd's scheduled checkpoints are at least 1
			return c.beforeRenew(ctx, lease.LeaseID(first.ID))
		}
		return nil
	})
	return c
}

// Run writes checkpoints until etcd stops or Flush is called. It must be attached to etcd.
func (c *Checkpointer) Run() {
	defer close(c.done)
	tick := time.NewTicker(checkpointTick)
	defer tick.Stop()

	for {
		select {
		case <-tick.C:
			c.checkpoint(maxLag)
		case <-c.leaving:
			for c.checkpoint(1) {
			}
			return
		case <-c.server.StoppingNotify():
			return
		}
	}
}

// Flush brings all checkpoints up to date before a planned stop. It waits for at most timeout.
func (c *Checkpointer) Flush(timeout time.Duration) {
	close(c.leaving)
	_ = wait.For(c.done, timeout)
}

// leads reports whether the member is the leader, and forgets the countdowns of other terms. The
// caller holds mu.
func (c *Checkpointer) leads() bool {
	term := leadingTerm(c.server)
	if term != c.term {
		c.term = term
		c.scanned = 0
		c.countdowns = map[*lease.Lease]*countdown{}
	}
	return term != 0
}

// leadsIn reports whether the member still leads in term.
func (c *Checkpointer) leadsIn(term uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leads() && c.term == term
}

// checkpoint writes one batch of the checkpoints that are lag seconds behind. It reports whether more
// checkpoints remain after a successful batch. Checkpoints that fail are due again at the next call.
func (c *Checkpointer) checkpoint(lag int64) (more bool) {
	c.scan()
	ctx, cancel := context.WithTimeout(context.Background(), c.server.Cfg.ReqTimeout())
	defer cancel()

	c.mu.Lock()
	first, later := c.due(lag)
	more = len(first) > checkpointBatch || len(later) > checkpointBatch
	first = first[:min(len(first), checkpointBatch)]
	later = later[:min(len(later), checkpointBatch)]
	if len(first)+len(later) == 0 {
		c.mu.Unlock()
		return false
	}
	p := c.propose(ctx, slices.Concat(first, later))
	c.mu.Unlock()

	if c.await(ctx, p) != nil {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range first {
		f.countdown.ends = fromNow(f.lease.TTL())
	}
	return more
}

// update is a checkpoint that is about to be proposed.
type update struct {
	lease     *lease.Lease
	countdown *countdown
	seconds   int64
}

// due returns the first checkpoints of leases, and the later ones that are due, the most urgent
// first. The caller holds mu.
func (c *Checkpointer) due(lag int64) (first, later []update) {
	for l, d := range c.countdowns {
		if l.Demoted() {
			continue // the member's term has not begun yet, or is over
		}
		if d.ends.IsZero() {
			first = append(first, update{l, d, l.TTL()})
			continue
		}

		// etcd's expiry is what users are shown, and may be later: a new leader extends all leases.
		left := min(max(time.Until(d.ends), l.Remaining()), time.Duration(l.TTL())*time.Second)
		seconds := int64((left + time.Second - 1) / time.Second)
		if seconds > 0 && (d.stored-seconds >= min(lag, renewalLag(l.TTL())) || !d.settled()) {
			// sim:reached leases: a checkpoint lowers a hold's time; if l.TTL() <= longTTL
			later = append(later, update{l, d, seconds})
		}
	}

	slices.SortFunc(later, func(a, b update) int {
		return cmp.Compare(b.countdown.stored-b.seconds, a.countdown.stored-a.seconds)
	})
	return first, later
}

// renewalLag returns the renewal interval plus one second, assuming three renewals per TTL.
func renewalLag(ttl int64) int64 { return (ttl+2)/3 + 1 }

func fromNow(seconds int64) time.Time { return time.Now().Add(time.Duration(seconds) * time.Second) }

// scan gives each lease that needs checkpoints a countdown, and forgets the leases that are gone. It
// does nothing unless an entry has been applied since the last scan. It reads the database, because
// the lessor does not expose a lease's checkpoint.
func (c *Checkpointer) scan() {
	c.mu.Lock()
	leads := c.leads()
	applied := c.server.AppliedIndex()
	if !leads || applied == c.scanned {
		c.mu.Unlock()
		return
	}
	term := c.term
	known := maps.Clone(c.countdowns)
	c.mu.Unlock()

	tx := c.server.Backend().ConcurrentReadTx()
	tx.RLock()
	all := schema.MustUnsafeGetAllLeases(tx)
	tx.RUnlock()

	found := map[*lease.Lease]int64{}
	sessions := make(map[*lease.Lease]bool, len(c.sessions))
	for _, stored := range all {
		l := c.lessor.Lookup(lease.LeaseID(stored.ID))
		switch {
		case l == nil: // the lease was revoked after the last commit
		case known[l] != nil, stored.RemainingTTL > 0, l.TTL() > longTTL:
			found[l] = stored.RemainingTTL
		case c.sessions[l]:
			sessions[l] = true
		default:
			if kind, ok := c.claimKind(l); ok && kind == "" {
				sessions[l] = true
			} else if ok {
				found[l] = 0
			}
		}
	}
	c.sessions = sessions

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.term != term {
		return
	}
	c.scanned = applied

	for l := range known {
		if _, ok := found[l]; !ok {
			delete(c.countdowns, l)
		}
	}
	for l, seconds := range found {
		if c.countdowns[l] != nil {
			continue
		}
		d := &countdown{stored: seconds}
		if seconds > 0 {
			// sim:reached leases: a new leader continues a hold's time; if l.TTL() <= longTTL
			d.ends = fromNow(seconds)
		}
		c.countdowns[l] = d
	}
}

// claimKind returns the kind of the claims under a lease, in whichever namespace. ok is false if
// it has none yet.
func (c *Checkpointer) claimKind(l *lease.Lease) (kind string, ok bool) {
	for _, key := range l.Keys() {
		if !strings.Contains(key, "/@/") {
			continue
		}
		read, err := c.server.KV().Range(context.Background(), []byte(key), nil, mvcc.RangeOptions{})
		if err == nil && len(read.KVs) == 1 {
			return keys.DecodeClaim(read.KVs[0].Value).Kind, true
		}
	}
	return "", false
}

// beforeRenew is called by etcd before it renews a lease that has a checkpoint. If it returns
// ErrNotPrimary, etcd tries again with whichever member is the leader.
func (c *Checkpointer) beforeRenew(ctx context.Context, id lease.LeaseID) error {
	l := c.lessor.Lookup(id)
	if l == nil {
		return lease.ErrLeaseNotFound
	}
	ctx, cancel := context.WithTimeout(ctx, c.server.Cfg.ReqTimeout())
	defer cancel()

	c.mu.Lock()
	if !c.leads() {
		c.mu.Unlock()
		return lease.ErrNotPrimary
	}

	term := c.term
	d := c.countdowns[l]
	if d == nil {
		d = &countdown{}
		c.countdowns[l] = d
	}
	d.ends = fromNow(l.TTL())

	var p *proposal
	// A checkpoint from an earlier term is not relied on: a member that crashed within an entry may
	// have kept a higher one than the others.
	if d.last == nil || d.stored != l.TTL() || !d.settled() {
		// sim:reached leases: a renewal raises a checkpoint
		p = c.propose(ctx, []update{{l, d, l.TTL()}})
	}
	c.mu.Unlock()

	var err error
	if p != nil {
		err = c.await(ctx, p)
	} else {
		err = c.server.LinearizableReadNotify(ctx) // another leader would not know of this renewal
	}
	if err != nil || !c.leadsIn(term) || l.Remaining() <= 0 { // a lease that expired during the wait is being revoked
		return lease.ErrNotPrimary
	}
	return nil
}

// propose hands checkpoints to Raft, which may drop them silently. The caller holds mu, and
// then calls await without it.
func (c *Checkpointer) propose(ctx context.Context, updates []update) *proposal {
	p := &proposal{id: c.server.NextRequestID(), deposed: c.server.LeaderChangedNotify()}
	p.result = c.results.Register(p.id)

	req := &pb.LeaseCheckpointRequest{}
	for _, u := range updates {
		u.countdown.stored, u.countdown.last = u.seconds, p
		req.Checkpoints = append(req.Checkpoints, &pb.LeaseCheckpoint{ID: int64(u.lease.ID), Remaining_TTL: u.seconds})
	}

	request := &pb.InternalRaftRequest{Header: &pb.RequestHeader{ID: p.id}, LeaseCheckpoint: req}
	if err := proposeInTerm(ctx, c.server, c.term, request); err != nil {
		c.results.Trigger(p.id, &apply.Result{Err: err})
	}
	return p
}

// await waits until p has been applied. After an error, p may still be applied later.
func (c *Checkpointer) await(ctx context.Context, p *proposal) error {
	defer c.results.Trigger(p.id, nil) // unregisters
	select {
	case result := <-p.result:
		err := result.(*apply.Result).Err
		p.applied.Store(err == nil)
		return err
	case <-p.deposed:
		return lease.ErrNotPrimary
	case <-c.server.StoppingNotify():
		return node.ErrStopping
	case <-ctx.Done():
		return ctx.Err()
	}
}
