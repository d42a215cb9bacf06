package traffic

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

func (t *task) wantsUpdate() bool {
	workload := history.Workload(t.lock)
	if workload == history.Accounts {
		return t.percent(accountUpdates)
	}
	return t.cfg.Sim != nil && slices.Contains([]string{"counter", "bank", "set"}, workload) && t.percent(t.cfg.Sim.Updates)
}

// updateWait returns the timeout for a call that runs a callback. Some timeouts expire in the middle of the callback.
func (t *task) updateWait() time.Duration {
	if t.percent(impatient) {
		return t.upTo(2*t.cfg.Think + 5*time.Millisecond)
	}
	return longWait
}

var errRunsAgain = errors.New("the function runs again")

// update does one round in an Update.
func (t *task) update(ctx context.Context) {
	waiting, cancel := context.WithTimeout(ctx, t.updateWait())
	defer cancel()

	last := &txStore{}
	err := t.client.Update(waiting, t.lock, func(_ context.Context, tx kv.Tx) error {
		last.end(t.log, errRunsAgain)
		last = &txStore{tx: tx, oneByOne: t.percent(50)}
		p := &part{hold: &hold{task: t, mode: history.Update}, lock: t.lock, id: -t.number, store: last}
		p.round(ctx)
		return last.err
	})
	last.end(t.log, err)

	if errors.Is(err, fencing.ErrUncertain) && history.Workload(t.lock) == "counter" {
		t.peekUntilAnswered(ctx)
	}
	if err != nil {
		sleep(ctx, t.upTo(failureBackoff))
	}
}

// peekUntilAnswered reads the counter without the lock, to find out whether an Update was applied.
func (t *task) peekUntilAnswered(ctx context.Context) {
	p := t.peeker()
	for ok := false; !ok && sleep(ctx, t.upTo(failureBackoff)); {
		_, ok = p.read("n")
	}
}

// peeker returns a part that reads the task's data without the lock.
func (t *task) peeker() *part {
	return &part{hold: &hold{task: t, mode: history.Update}, lock: t.lock, id: -t.number, store: peekStore{task: t}}
}

// peekStore can only Get.
type peekStore struct {
	store
	task *task
}

func (s peekStore) Get(ctx context.Context, key string) (string, error) {
	record, err := s.task.client.Peek(ctx, s.task.lock, key)
	return string(record.Value), err
}

// txStore is the store of one run of an Update's function.
type txStore struct {
	tx       kv.Tx
	oneByOne bool           // read each account in a separate goroutine
	write    *history.Event // the pending write, which shares the Update's outcome
	err      error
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

// settleUpdate is Settle without refusals: an Update has no token that a fence could refuse.
func settleUpdate(e *history.Event, err error) {
	if err != nil && !errors.Is(err, fencing.ErrUncertain) {
		err = errors.New(err.Error())
	}
	Settle(e, err)
}

func (s *txStore) Get(_ context.Context, key string) (string, error) {
	value, err := s.tx.Get(key)
	return string(value), err
}

func (s *txStore) List(_ context.Context, prefix string) (map[string]string, error) {
	if s.oneByOne && prefix == "" {
		return s.getAll(bankKeys())
	}

	records, err := s.tx.List(prefix)
	found := map[string]string{}
	for _, r := range records {
		found[r.Key] = string(r.Value)
	}
	return found, err
}

func (s *txStore) getAll(keys []string) (map[string]string, error) {
	values, errs := make([][]byte, len(keys)), make([]error, len(keys))
	var readers sync.WaitGroup
	for i, key := range keys {
		readers.Go(func() { values[i], errs[i] = s.tx.Get(key) })
	}
	readers.Wait()

	found := map[string]string{}
	for i, key := range keys {
		if values[i] != nil {
			found[key] = string(values[i])
		}
	}
	return found, errors.Join(errs...)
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
