package traffic

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/chaos/history"
)

// Sim configures a process of the simulator. Such a process takes locks in more ways than a real
// one, since virtual time is cheap. A workload may be named several times in Config.Workloads, so
// that goroutines of one process compete for its lock.
type Sim struct {
	Pause   time.Duration // the longest pause between a task's acquisitions
	Updates int           // the percentage of them that are an Update, on a counter or a bank

	APIs      []string // URLs of the HTTP API
	Transport http.RoundTripper

	Step func() // is called before each request, to aim a fault at it
	Idle func() // is called when all tasks have ended, before the client is closed
}

func (s *Sim) step() {
	if s != nil {
		s.Step()
	}
}

// Workloads that only the simulator has.
const (
	office  = "office"  // a counter behind an election, whose leader stays for several TTLs
	permits = "permits" // a semaphore
)

// SimWorkloads returns the workloads of the simulator.
func SimWorkloads() []string { return append(history.Workloads(), office, permits) }

// unawaitedRelease is the percentage of holds that end with Release instead of Unlock.
const unawaitedRelease = 40

// chooseOther sometimes picks a way that only the simulator uses.
func (t *task) chooseOther() (w way, ok bool) {
	w = t.waiting(longWait)
	switch n, workload := t.rand.IntN(100), history.Workload(t.lock); {
	case workload == permits && n < 15:
		return t.permit(longWait, (*client.Semaphore).TryAcquire), true
	case workload == permits:
	case n < 12 && workload != "bank": // the HTTP API has no transactions
		w.mode, w.take = history.HTTP, t.takeOverHTTP
	case workload == office:
		w.take = func(ctx context.Context) (handle, error) { return t.client.Campaign(ctx, t.lock, []byte(t.cfg.Client)) }
	case n < 15:
		w.mode = history.Shared
		w.take = func(ctx context.Context) (handle, error) { return t.client.TryLockShared(ctx, t.lock) }
	case n < 20:
		w.wait = t.upTo(2 * time.Millisecond) // it ends in the middle of a request
	default:
		return w, false
	}
	return w, true
}

// stay keeps an office or a permit for so long that its lease has to be renewed.
func (h *hold) stay(ctx context.Context) {
	p := h.parts[0]
	if h.mode == history.Permit {
		rest(ctx, h.upTo(time.Second))
		return
	}
	if h.percent(50) { // no failed request makes it give up: only its deadline can end its term early
		term, cancel := context.WithTimeout(ctx, h.upTo(4*h.cfg.TTL))
		defer cancel()
		select {
		case <-term.Done():
		case <-h.handle.Done():
		}
		return
	}
	for end := time.Now().Add(h.upTo(3 * h.cfg.TTL)); time.Now().Before(end) && !h.over && rest(ctx, h.upTo(2*time.Second)); {
		p.count(ctx)
	}
}

// permitHandle makes a permit a handle.
type permitHandle struct{ *client.Permit }

func (h permitHandle) Unlock(ctx context.Context) error { return h.Permit.Release(ctx) }

func (t *task) permit(wait time.Duration, acquire func(*client.Semaphore, context.Context) (*client.Permit, error)) way {
	return way{names: []string{t.lock}, mode: history.Permit, wait: wait, take: func(ctx context.Context) (handle, error) {
		permit, err := acquire(t.client.Semaphore(t.lock, history.Permits), ctx)
		return permitHandle{permit}, err
	}}
}

func (t *task) wantsUpdate() bool {
	workload := history.Workload(t.lock)
	return t.cfg.Sim != nil && (workload == "counter" || workload == "bank") && t.percent(t.cfg.Sim.Updates)
}

// update does one round in an Update.
func (t *task) update(ctx context.Context) {
	wait := longWait
	if t.percent(impatient) {
		wait = t.upTo(2*t.cfg.Think + 5*time.Millisecond)
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	last := &txStore{}
	t.cfg.Sim.step()
	err := t.client.Update(waiting, t.lock, func(_ context.Context, tx *client.Tx) error {
		last.end(t.log, errors.New("the function runs again"))
		last = &txStore{tx: tx}
		p := &part{hold: &hold{task: t, mode: history.Update}, lock: t.lock, id: -t.number, store: last}
		p.round(ctx)
		return last.err
	})
	last.end(t.log, err)
	if err != nil {
		rest(ctx, t.upTo(afterFailure))
	}
}

// txStore is the store of one run of an Update's function.
type txStore struct {
	tx    *client.Tx
	write *history.Event // its outcome is that of the Update
	err   error
}

// record records a read, and keeps a write for end.
func (s *txStore) record(log *history.Writer, e history.Event, err error) (ok bool) {
	s.err = err
	if err == nil && (history.Op{Event: e}).Write() {
		s.write = &e
		return true
	}
	settleUpdate(&e, err)
	log.Return(e)
	return err == nil
}

// end records the outcome of the write, if there was one.
func (s *txStore) end(log *history.Writer, err error) {
	if s.write != nil {
		settleUpdate(s.write, err)
		log.Return(*s.write)
	}
}

// settleUpdate is settle without refusals: an Update has no token that a fence could refuse.
func settleUpdate(e *history.Event, err error) {
	if err != nil && !errors.Is(err, fencing.ErrUncertain) {
		err = errors.New(err.Error())
	}
	settle(e, err)
}

func (s *txStore) Get(_ context.Context, key string) (string, error) {
	value, err := s.tx.Get(key)
	return string(value), err
}

func (s *txStore) List(_ context.Context, prefix string) (map[string]string, error) {
	records, err := s.tx.List(prefix)
	found := map[string]string{}
	for _, r := range records {
		found[r.Key] = string(r.Value)
	}
	return found, err
}

func (s *txStore) Put(_ context.Context, key, value string) error {
	return s.tx.Put(key, []byte(value))
}

func (s *txStore) Delete(_ context.Context, key string) error { return s.tx.Delete(key) }

func (s *txStore) Apply(ctx context.Context, values map[string]string) error {
	for key, value := range values {
		if err := s.Put(ctx, key, value); err != nil {
			return err
		}
	}
	return nil
}
