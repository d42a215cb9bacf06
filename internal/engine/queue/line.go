package queue

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/engine/conn"
)

// Lines has a line for each semaphore that a client is waiting for; see the package comment. The zero value is ready
// for use, and is safe for concurrent use.
type Lines struct {
	mu       sync.Mutex
	byPrefix map[string][]*place // each line is sorted by token, and is never empty
}

// place is one waiter's place in a line.
type place struct {
	Entry
	wake  chan struct{} // interrupts the waiter's watch
	woken atomic.Bool   // the waiter has been asked to read the queue, and has not finished doing so
}

// wait is [Wait] for a permit.
func (l *Lines) wait(ctx context.Context, c *conn.Conn, e Entry, pos Position, finalPollTime time.Time) (_ Position, err error) {
	p := l.join(e)
	permitsLeft := false
	defer func() { l.leave(p, permitsLeft) }()

	if !l.isFirst(p) {
		if pos, err = l.follow(ctx, c, p, pos, finalPollTime); err != nil {
			return Position{}, err
		}
		pos.length = 0 // later claims have joined since, so the length does not show how far back this one is
	}

	pos, err = Wait(ctx, c, e, pos, finalPollTime)
	permitsLeft = err == nil && len(pos.predecessors)+1 < e.Permits
	return pos, err
}

// follow waits until p is the first of its line, or has nothing left to wait for, and returns its position.
func (l *Lines) follow(ctx context.Context, c *conn.Conn, p *place, pos Position, finalPollTime time.Time) (Position, error) {
	var done bool
	look := func(since int64) (_ bool, err error) {
		first := l.isFirst(p)
		if first || p.woken.Load() {
			pos, err = locateOrOutage(ctx, c, p.Entry, nil, since)
			p.woken.Store(false)
			// sim:reached semaphore: a waiter is granted before it is first in line; if err == nil && !first && pos.Ahead == nil
		} else {
			// Without predecessors, Locate only checks this claim and the one that blocks it.
			pos, err = locateOrOutage(ctx, c, p.Entry, &Position{Ahead: pos.Ahead}, since)
		}
		// sim:reached semaphore: a waiter in line finds its claim gone; if err != nil && ctx.Err() == nil && !first && since != 0
		done = first || !pos.waits()
		return done, err
	}

	for pos.waits() && !done {
		// sim:reached semaphore: a waiter stands in line
		own := conn.Watched{
			Keys:    []string{p.Key},
			Options: []clientv3.OpOption{clientv3.WithFilterPut()},
			Known:   pos.Revision,
			Poll:    PollInterval,
			PollAt:  finalPollTime,
			Wake:    p.wake,
		}
		err := c.WaitForChange(ctx, own, look)
		if err == nil && !done { // the watch has failed
			_, err = look(0)
		}
		if err != nil {
			return Position{}, err
		}
	}
	return pos, nil
}

// join adds a waiter to its line. The caller must call leave when it stops waiting.
func (l *Lines) join(e Entry) *place {
	p := &place{Entry: e, wake: make(chan struct{}, 1)}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byPrefix == nil {
		l.byPrefix = map[string][]*place{}
	}
	line := l.byPrefix[e.Prefix()]
	i, _ := slices.BinarySearchFunc(line, p, func(a, b *place) int { return cmp.Compare(a.Token, b.Token) })
	l.byPrefix[e.Prefix()] = slices.Insert(line, i, p)
	return p
}

func (l *Lines) isFirst(p *place) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byPrefix[p.Prefix()][0] == p
}

// leave removes a waiter from its line, and wakes those whose turn it may be. permitsLeft means that the waiter was
// granted a permit, and that the claim behind it holds one too.
func (l *Lines) leave(p *place, permitsLeft bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	line := l.byPrefix[p.Prefix()]
	i := slices.Index(line, p)
	line = slices.Delete(line, i, i+1)
	if len(line) == 0 {
		delete(l.byPrefix, p.Prefix())
		return
	}
	l.byPrefix[p.Prefix()] = line

	toWake := 0
	if permitsLeft {
		toWake = 2
	}
	for _, next := range line[i:] {
		if toWake == 0 {
			break
		}
		if !next.woken.Swap(true) {
			next.interrupt()
			toWake--
		}
	}

	// The new first may be in the middle of a read that it began as a follower, so it is interrupted in any case.
	if i == 0 {
		line[0].interrupt()
	}
}

func (p *place) interrupt() {
	select {
	case p.wake <- struct{}{}:
	default: // a signal is already pending
	}
}
