package mirror

import (
	"cmp"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/conn"
)

const (
	maxBacklog    = 8 << 20 // bytes of events that wait for a mirror, plus one response
	eventOverhead = 256     // bytes of memory that an event takes besides its key and value, roughly
)

// backlog is a bounded queue between watches and their reader. etcd's client has a queue of
// its own, without a bound, which stays empty only if something keeps taking from it.
type backlog struct {
	mu     sync.Mutex
	ready  sync.Cond // there are events, or err is set
	events []*clientv3.Event
	size   int
	err    error // why no more events will come
}

func newBacklog() *backlog {
	b := &backlog{}
	b.ready.L = &b.mu
	return b
}

// fill adds the events of a watch until it ends or the backlog is full, and returns the
// reason. After ErrFellBehind, the caller must cancel the watch.
func (b *backlog) fill(watch clientv3.WatchChan) (err error) {
	defer func() { b.close(err) }()
	for resp := range watch {
		if err := resp.Err(); err != nil {
			return err
		}
		if !b.add(resp.Events) {
			return ErrFellBehind
		}
	}
	return conn.ErrWatchClosed
}

// add adds all events of a response, so that those of one revision stay together, or none.
func (b *backlog) add(events []*clientv3.Event) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.size > maxBacklog || b.err != nil {
		return false
	}
	for _, e := range events {
		b.size += eventOverhead + len(e.Kv.Key) + len(e.Kv.Value)
	}
	b.events = append(b.events, events...)
	b.ready.Signal()
	return true
}

// close ends the backlog for all watches that fill it, with the first one's reason.
func (b *backlog) close(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.err = cmp.Or(b.err, err)
	b.ready.Signal()
}

// take waits for events, and returns all there are. After the last ones, it returns why the
// watch has ended.
func (b *backlog) take() ([]*clientv3.Event, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.events) == 0 && b.err == nil {
		b.ready.Wait()
	}
	if len(b.events) == 0 {
		return nil, b.err
	}
	events := b.events
	b.events, b.size = nil, 0
	return events, nil
}
