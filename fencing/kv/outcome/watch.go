package outcome

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// ErrWatchClosed means that a watch has ended. The caller must read what has happened
// since.
var ErrWatchClosed = errors.New("the watch was closed")

// errWatchLate means that a watch was given up because no member confirmed it in time.
var errWatchLate = errors.New("watch not confirmed in time")

// keepTime is how long a stream stays open without other watches.
const keepTime = 10 * time.Second

// Watch watches a key from now on. It returns when a member has confirmed the watch. from
// is the revision of that member's data at the time: the caller must read what happened
// up to it.
//
// The watch does not start at a known revision, because etcd serves watches that start in
// the past only every 100 ms. It requires a leader, so that a member that is cut off ends
// it. etcd's client does not resume such a watch, and its channel closes. The watch ends
// with ctx.
func (m *Members) Watch(ctx context.Context, etcd *clientv3.Client, key string, opts ...clientv3.OpOption) (events clientv3.WatchChan, from int64, err error) {
	generation := m.Generation()
	watching, giveUp := context.WithCancelCause(ctx)
	timer := time.AfterFunc(4*m.patience(ctx), func() { giveUp(errWatchLate) })
	defer timer.Stop()
	events = etcd.Watch(m.Stream(watching), key, append(opts, clientv3.WithCreatedNotify())...) // waits for the member as long as its context allows
	if from, err = confirmed(watching, events); err != nil {
		giveUp(err)
		if ctx.Err() == nil { // a cancelled wait says nothing about the member
			m.Failover(generation)
		}
		return nil, 0, err
	}
	m.keepStream(etcd, key)
	return events, from, nil
}

// standbyAfter is how long a watch lasts before another member watches, too.
const standbyAfter = 100 * time.Millisecond

// StandbyWatch watches the same key as a call to [Members.Watch], on another member. The channel
// receives a value when that watch begins or fails, and after each change, a moment later than it
// should have been reported: if the caller has not heard of it, its member may hang.
func (m *Members) StandbyWatch(ctx context.Context, etcd *clientv3.Client, key string, opts ...clientv3.OpOption) <-chan struct{} {
	late := make(chan struct{})
	time.AfterFunc(standbyAfter, func() {
		for ctx.Err() == nil {
			pause := keepTime // if that member is cut off
			for r := range etcd.Watch(m.stream(ctx, m.Generation()+1), key, append(opts, clientv3.WithCreatedNotify())...) {
				if r.Created {
					pause = standbyAfter
				}
				if Pause(ctx, m.patience(ctx)) {
					select {
					case late <- struct{}{}:
					case <-ctx.Done():
					}
				}
			}
			Pause(ctx, pause)
		}
	})
	return late
}

// keepStream keeps the stream of the current watches open for a while. etcd's client closes
// a stream with its last watch, and a new one costs as much as a write. So another watch
// stays, which never reports anything.
//
// A stream keeps the login that it was opened with. Signed logins end with any change of
// users, and members then refuse new watches on the stream, so it is not kept.
func (m *Members) keepStream(etcd *clientv3.Client, key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if generation := m.Generation(); (m.streamGeneration != generation || time.Now().After(m.streamUntil)) && etcd.Username == "" && etcd.Token == "" {
		m.endStream()
		ctx, cancel := context.WithTimeout(etcd.Ctx(), keepTime)
		m.releaseStream, m.streamGeneration, m.streamUntil = cancel, generation, time.Now().Add(keepTime)
		go etcd.Watch(m.Stream(ctx), key, clientv3.WithFilterPut(), clientv3.WithFilterDelete())
	}
}

// Close ends the stream that is kept open and the check for two clusters, if they are under
// way. Without it, they end by themselves after a while.
func (m *Members) Close() {
	if c := m.clusters.Load(); c != nil {
		c.close()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endStream()
}

func (m *Members) endStream() {
	if m.releaseStream != nil {
		m.releaseStream()
	}
}

// confirmed waits until a member has confirmed a watch, and returns the revision of its
// data at the time.
func confirmed(ctx context.Context, watch clientv3.WatchChan) (revision int64, err error) {
	select {
	case first, ok := <-watch:
		if ok && first.Created && !first.Canceled {
			return first.Header.Revision, nil
		}
		return 0, fmt.Errorf("watch refused: %w", cmp.Or(first.Err(), context.Cause(ctx), ErrWatchClosed))
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// strictStream ends a stream of watches when the member refuses one of them, as a member
// does while it stops. etcd's client (3.7.5, addSubstream) loses track of a refused watch,
// and deadlocks if the stream ends at the same moment. It handles a failed stream well, and
// the other watchers read and watch again.
type strictStream struct{ grpc.ClientStream }

func (s strictStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if r, ok := m.(*pb.WatchResponse); ok && err == nil && r.Created && r.Canceled {
		return errors.New(r.CancelReason)
	}
	return err
}

// Stream selects the gRPC stream for a watch. etcd's client sends all watches whose
// contexts have the same metadata over one stream, which stays with one member. When
// another member has taken over, new watches use a new stream to that member.
func (m *Members) Stream(ctx context.Context) context.Context { return m.stream(ctx, m.Generation()) }

func (m *Members) stream(ctx context.Context, generation int64) context.Context {
	ctx = metadata.AppendToOutgoingContext(ctx, "fencelock-stream", strconv.FormatInt(generation, 10))
	return clientv3.WithRequireLeader(m.attempt(ctx, generation, 0))
}
