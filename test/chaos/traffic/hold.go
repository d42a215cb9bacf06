package traffic

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/chaos/history"
)

// opTimeout bounds each operation, whatever happens to the lock in the meantime.
const opTimeout = 5 * time.Second

// impatient is the percentage of operations on kv that wait only for Config.Hasty. Their
// holder continues, while the request may still be applied.
const impatient = 40

func (p *part) patienceFor() time.Duration {
	if p.cfg.Hasty > 0 && history.Target(p.lock) == kvTarget && p.percent(impatient) {
		return p.cfg.Hasty
	}
	return opTimeout
}

// hold is one acquisition of one lock, or of several together.
type hold struct {
	*task
	handle    handle
	mode      string
	token     int64 // 0: shared
	parts     []*part
	over      bool          // it was refused, or gave up: release it
	uncertain bool          // a write's outcome is unknown
	linger    time.Time     // the hold continues at least until then
	deadline  history.Time  // the lock's last one; changed by follow
	followed  chan struct{} // closed when follow has ended
}

// part is one of the locks of a hold.
type part struct {
	*hold
	lock     string
	id       int // of its Acquire
	seq      fencing.Sequencer
	store    store
	unopened error    // why there is no store
	chapter  register // the current list, as last read or written; zero: not read yet
}

func (t *task) newHold(h handle, w way, calls []history.Event) *hold {
	now := &hold{task: t, handle: h, mode: w.mode, deadline: deadlineOf(h)}
	for i, name := range w.names {
		p := &part{hold: now, lock: name, id: calls[i].ID}
		switch l := h.(type) {
		case *client.Lock:
			p.seq = l.Sequencer()
		case *client.Locks:
			p.seq = l.Sequencer(name)
		case lockHandle:
			p.seq.Lock = name
		case *httpHold:
			p.seq = l.seq
		}
		now.token = int64(p.seq.Token)
		p.store, p.unopened = p.open()
		now.parts = append(now.parts, p)
	}
	return now
}

func (p *part) open() (store, error) {
	target := history.Target(p.lock)
	switch l := p.handle.(type) {
	case *client.SharedLock:
		return kvStore{reader: l.KV()}, nil
	case permitHandle:
		return nil, nil
	case *httpHold:
		return l, nil
	case *client.Locks:
		return newKVStore(l.KV(p.lock), nil)
	case lockHandle:
		if l.Record.Load != nil {
			return &documentStore{Record: l.Record, reread: true}, nil
		}
	case *client.Lock:
		if p.mode == history.Bare { // a service that was handed the sequencer
			return newKVStore(p.client.KV(p.seq))
		}
		if target == kvTarget {
			return newKVStore(l.KV(), nil)
		}
	}
	return p.targets[target].open(p.seq)
}

// do performs and records one operation. fn fills in what it read, or writes e.Value.
func (p *part) do(e history.Event, fn func(ctx context.Context, e *history.Event) error) bool {
	e.Lock, e.Hold, e.Mode, e.Token = p.lock, p.id, p.mode, p.token
	if p.mayOpenAnother() {
		p.store, p.unopened = p.open()
	}
	p.cfg.Sim.step()
	e = p.log.Call(e)
	// Neither the lock's context nor the process's: late operations must reach the fence.
	ctx, cancel := context.WithTimeout(fencing.NewContext(context.Background(), p.seq), p.patienceFor())
	defer cancel()
	err := p.unopened
	if err == nil {
		err = fn(ctx, &e)
	}
	if tx, ok := p.store.(*txStore); ok {
		return tx.record(p.log, e, err)
	}
	settle(&e, err)
	p.log.Return(e)
	if errors.Is(err, errGarbled) {
		panic(fmt.Sprintf("%s, %s: %v", p.lock, e.Key, err)) // nobody has ever written it
	}
	if e.Outcome == history.OK {
		return true
	}
	p.chapter = register{}
	if e.Outcome == history.Unknown {
		if !p.uncertain && history.Target(p.lock) == kvTarget && p.percent(lingerer) {
			p.linger = time.Now().Add(lingering)
		}
		p.uncertain = true
	}
	p.over = p.over || e.Outcome == history.Refused || !p.lingers() && !p.percent(goesOn)
	return false
}

func (h *hold) lingers() bool { return time.Now().Before(h.linger) }

// anotherHandle is the percentage of operations on Redis that get a handle of their own,
// which remembers nothing: only the fence can detect that they are late.
const anotherHandle = 30

// mayOpenAnother returns false once a write's outcome is unknown: only the handle that
// sent the write can ensure that it is not applied later.
func (p *part) mayOpenAnother() bool {
	return history.Target(p.lock) == "redis" && !p.uncertain && p.percent(anotherHandle)
}

func (h *hold) release() {
	h.cfg.Sim.step()
	var calls []history.Event
	for _, p := range h.parts {
		e := history.Event{Kind: history.Release, Lock: p.lock, Hold: p.id, Mode: p.mode, Token: p.token, Deadline: deadlineOf(h.handle)}
		calls = append(calls, h.log.Call(e))
	}
	var err error
	if l, ok := h.handle.(interface{ Release() }); ok && h.cfg.Sim != nil && h.percent(unawaitedRelease) {
		l.Release()
		err = fencing.ErrUncertain
	} else {
		err = h.handle.Unlock(context.Background())
	}
	for _, e := range calls {
		settle(&e, err)
		h.log.Return(e)
	}
	<-h.followed
}

// deadlineLook is how often a held lock's deadline is read. Renewals move it every TTL/3.
const deadlineLook = 100 * time.Millisecond

// follow waits in the background for a hold to end, and records Lost if the lock was lost.
func (h *hold) follow() {
	h.followed = make(chan struct{})
	go func() {
		defer close(h.followed)
		var starved time.Duration
		for over := false; !over; {
			due := history.Now().Add(deadlineLook)
			select {
			case <-time.After(deadlineLook):
			case <-h.handle.Done():
				over = true
			}
			woke := history.Now()
			h.deadline = max(h.deadline, deadlineOf(h.handle))
			starved += max(0, woke.Sub(max(due, h.deadline)))
		}
		cause := context.Cause(h.handle.Context())
		if !errors.Is(cause, client.ErrLost) {
			return
		}
		for _, p := range h.parts {
			e := h.log.Call(history.Event{Kind: history.Lost, Lock: p.lock, Hold: p.id, Mode: p.mode, Token: p.token, Deadline: h.deadline, Starved: starved})
			e.Outcome, e.Reason = history.OK, cause.Error()
			h.log.Return(e)
		}
	}()
}

// deadlineOf returns a lock's deadline on the history's clock. If the process is stopped
// between reading the two clocks, the result is wrong, so such readings are repeated.
func deadlineOf(h handle) history.Time {
	for {
		before := history.Now()
		left := time.Until(h.Deadline())
		after := history.Now()
		if after.Sub(before) < 2*time.Millisecond {
			return after.Add(history.Elapsed(left))
		}
	}
}

// finalWait is how long the last client waits for each lock.
const finalWait = 60 * time.Second

// readEverything takes each lock once, and reads all data behind it.
func (p *process) readEverything(ctx context.Context) error {
	var errs []error
	for _, t := range p.tasks() {
		h := t.acquire(ctx, t.waiting(finalWait))
		if h == nil {
			errs = append(errs, fmt.Errorf("%s could not be taken", t.lock))
			continue
		}
		if !h.parts[0].readAll() {
			errs = append(errs, fmt.Errorf("%s could not be read", t.lock))
		}
		h.release()
	}
	return errors.Join(errs...)
}

func (p *part) readAll() bool {
	switch history.Workload(p.lock) {
	case permits:
		return true
	case "counter", office:
		_, ok := p.read("n")
		return ok
	case "list":
		chapter, ok := p.read(chapterKey)
		first := int64(1)
		if inDocument(p.lock) {
			first = max(first, chapter.number-keptLists+1)
		}
		for k := first; ok && k <= chapter.number; k++ {
			_, ok = p.readList(k)
		}
		return ok
	case "set":
		_, ok := p.readSet()
		return ok
	}
	_, ok := p.readBank()
	return ok
}
