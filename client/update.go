package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// maxRuns is how many times Update runs its function while it holds the lock. It runs it
// again only if a service that was given the token has written behind the same lock.
const maxRuns = 3

// Update reads and changes records behind a lock. fn reads and writes them through tx.
// When fn returns nil, all of its changes are applied together, or none. No other update
// happens in between, and none is lost, no matter what pauses, dies or is cut off.
//
//	err := c.Update(ctx, "accounts/42", func(ctx context.Context, tx *client.Tx) error {
//		balance, err := tx.Get("balance")
//		if err != nil {
//			return err
//		}
//		return tx.Put("balance", add(balance, 10))
//	})
//
// If nobody else wants the lock, Update does not take it. It compares the lock's fence
// instead, and needs only one commit. If another client gets in first, or if nothing has
// been written behind the lock yet, Update takes the lock and runs fn again. So it must
// be safe to run fn more than once. A read from tx may end the first run with an error,
// which fn should just return. To work on anything other than records, use [Client.Do].
//
// An Update with the context that fn was given fails with [ErrNestedUpdate], or with
// [ErrReentrant] for the same lock: it would commit on its own, once for each run of fn.
// Only that context, or one derived from it, shows the nesting. With any other, such as the
// ctx of the outer call, the inner Update looks like one in another goroutine: it is not
// refused, and may be applied more than once. So name fn's parameter ctx, which hides the outer
// one, and keep records that change together behind one lock.
//
// If fn returns an error, Update writes nothing and returns that error unchanged, even
// one such as ErrLost that is about another lock. If ctx or the session ends before the
// commit is answered, Update returns ErrUncertain: fn's changes may or may not have been
// applied. This client's next Update, Peek or lock of the same name waits until that is
// decided, so it sees whether they were. Another client may read before they are applied.
// Update's other errors are those of [Client.Lock].
func (c *Client) Update(ctx context.Context, name string, fn func(ctx context.Context, tx *Tx) error) error {
	s, err := c.session(ctx)
	if err != nil {
		return fmt.Errorf("update %q: %w", name, err)
	}
	return s.update(ctx, c.acquire, name, fn)
}

// Update is like [Client.Update], but uses this session.
func (s *Session) Update(ctx context.Context, name string, fn func(ctx context.Context, tx *Tx) error) error {
	return s.update(ctx, s.acquire, name, fn)
}

func (s *Session) update(ctx context.Context, acquire acquireFunc, name string, fn func(ctx context.Context, tx *Tx) error) error {
	g := goal{names: []string{name}}
	if err := g.check(ctx); err != nil {
		return err
	}
	if outer, ok := ctx.Value(enclosingTx{}).(*Tx); ok && outer.running() {
		return fmt.Errorf("update %q within the update of %q: %w: it would commit on its own, even if the outer one fails or runs again; "+
			"keep records that change together behind one lock, or call Update after the outer one has returned",
			name, outer.lock, ErrNestedUpdate)
	}
	asked := time.Now()
	var fnErr error
	err := s.updateFreeOrHeld(ctx, acquire, g, func(ctx context.Context, tx *Tx) error {
		fnErr = fn(ctx, tx)
		return fnErr
	})
	observed := err
	if errors.Is(err, ErrLost) && errors.Is(fnErr, err) { // fn's error alone: the loss of another lock must not count as this one's
		observed = errors.New(err.Error())
	}
	s.client.config.Observer.Updated(context.WithoutCancel(ctx), name, time.Since(asked), observed)
	return err
}

func (s *Session) updateFreeOrHeld(ctx context.Context, acquire acquireFunc, g goal, fn func(ctx context.Context, tx *Tx) error) error {
	if err := s.client.awaitUncertain(ctx, g.names...); err != nil {
		return fmt.Errorf("update %q: %w", g.names[0], err)
	}
	if err := s.updateFree(ctx, g, fn); !errors.Is(err, errOvertaken) {
		return err
	}
	h, err := acquire(ctx, g)
	if err != nil {
		return err
	}
	defer h.Release()            // does nothing if the last write has released the lock
	bound, cancel := h.bind(ctx) // without a sequencer: a service that was handed it could write during the update
	defer cancel()
	for range maxRuns {
		if err = h.updateHeld(ctx, bound, fn); !errors.Is(err, errOvertaken) {
			return err
		}
	}
	return fmt.Errorf("update %q: nothing was written: in each of %d runs, a service that was given the lock's token wrote in between", g.names[0], maxRuns)
}

// updateFree runs fn without a claim. It returns errOvertaken if there is a claim on the
// lock, or one is put before the commit. In that case, nothing was written.
func (s *Session) updateFree(caller context.Context, g goal, fn func(ctx context.Context, tx *Tx) error) error {
	name := g.names[0]
	ctx, cancel := until(caller, s.ctx)
	defer cancel()
	if s.ready(ctx, g) != nil {
		return errOvertaken // whatever is wrong, acquiring the lock reports it
	}
	free := clientv3.Compare(clientv3.CreateRevision(s.space.Queue(name)), "=", 0).WithPrefix()
	tx := &Tx{ctx: ctx, client: s.client, lock: name, free: true, ifs: []clientv3.Cmp{free}}
	switch err := tx.run(ctx, fn); {
	case err != nil && s.Err() != nil && (tx.readFailed || errors.Is(err, context.Canceled)): // the session's end has interrupted fn
		return errOvertaken
	case err != nil || len(tx.changed) == 0:
		return err
	}
	w := tx.write(keys.Closed(fencing.Token(tx.revision))) // above every token so far, below the next one
	err := s.commit(caller, w)
	switch {
	case errors.Is(err, journal.ErrOver), err == nil && !w.Applied:
		return errOvertaken
	case err != nil:
		return s.journal.Explain(caller, fmt.Sprintf("update %q", name), err)
	}
	return nil
}

// ready starts the session's journal, and waits for its pending writes on the lock.
func (s *Session) ready(ctx context.Context, g goal) error {
	ctx, cancel := outcome.WithTimeout(ctx, s.client.config.DialTimeout)
	defer cancel()
	if _, err := s.begin(ctx, g); err != nil {
		return err
	}
	return s.client.settle(ctx, g.names[0])
}

// commit writes a function's changes. The session's Close waits for this, but not for the
// function.
func (s *Session) commit(ctx context.Context, w *journal.Write) error {
	_, done, err := s.use(ctx)
	if err != nil {
		return journal.ErrOver
	}
	defer done()
	err = s.journal.Do(ctx, w)
	if errors.Is(err, journal.ErrUnanswered) || errors.Is(err, journal.ErrUnknown) {
		s.trackUncertain(w)
	}
	return err
}

// updateHeld runs fn while the lock is held, and deletes the claim together with the last
// write. It returns errOvertaken if a service that was given the token has written since
// fn began. In that case, nothing was written.
func (h *handle) updateHeld(caller, ctx context.Context, fn func(ctx context.Context, tx *Tx) error) error {
	s, c := h.session, h.claims[0]
	tx := &Tx{ctx: ctx, client: s.client, lock: c.Lock, ifs: []clientv3.Cmp{c.present()}}
	if err := tx.run(ctx, fn); err != nil || len(tx.changed) == 0 {
		if errors.Is(err, errOvertaken) && tx.revision == 0 { // even the first read was refused
			h.lose(fmt.Errorf("%w: the claim of token %v is gone", ErrLost, c.token))
			s.keeper.RenewNow() // to find out whether the whole lease is gone
			return fmt.Errorf("update %q: %w", c.Lock, h.Err())
		}
		return h.because(err)
	}
	w := tx.write(keys.Claimed(c.token))
	w.Then = append(w.Then, clientv3.OpDelete(c.key))
	h.ending.Store(true)
	err := s.commit(caller, w)
	h.ending.Store(err == nil && w.Applied)
	switch {
	case err != nil:
		return fmt.Errorf("update %q: %w", c.Lock, h.because(s.journal.Explain(caller, "write", err)))
	case !w.Applied:
		return errOvertaken
	}
	if h.end(fmt.Errorf("%w: %s was released", ErrNotHeld, h.goal.what())) == nil {
		s.slots.Free(c.Prefix, c.n)
		if h.turn {
			s.pass(c.Lock, nil, false)
		}
		h.observeEnd(time.Since(h.since))
	}
	return nil
}

// because adds the reason why the lock ended, if it has, since that usually caused the
// error.
func (h *handle) because(err error) error {
	if lost := h.Err(); err != nil && lost != nil {
		return errors.Join(lost, err)
	}
	return err
}

// Tx reads records of one lock, and changes up to [kv.MaxTxnOps] of them, within
// [Client.Update]. Reads include the Tx's own changes. If one change is refused, nothing
// is written. A Tx is safe for concurrent use until the function returns.
type Tx struct {
	ctx    context.Context
	client *Client
	lock   string
	free   bool // the update has no claim, and neither has anyone else

	mu         sync.Mutex
	ifs        []clientv3.Cmp // compared by every read and by the commit
	revision   int64          // of the store at the first read; 0: no read yet
	fence      int64          // the fence's mod revision at that time
	overtaken  bool           // the function has to run again
	readFailed bool           // a read has returned an error of the cluster or of ctx
	changed    map[string]change
	refused    error // why a change was refused, or errEnded
	over       bool  // run has returned: the fields do not change any more
}

// updating is the context key that marks a function as part of an update of the lock.
type updating struct{ lock string }

// enclosingTx is the context key for the Tx of the function that was given the context.
type enclosingTx struct{}

// change is a record's new value, or its deletion.
type change struct {
	value   []byte
	deleted bool
}

var (
	// errOvertaken means that the function has to run again, under the lock: another
	// client has come in between, or the lock has no fence yet that an update without a
	// claim could compare. The function never sees it, so it cannot return it.
	errOvertaken = errors.New("the update was overtaken")

	// errStartOver is what the function gets from an overtaken Tx. Update does not look for
	// it in the function's result, where it may come from the Tx of another update.
	errStartOver = errors.New("the update starts over under the lock: return this error from its function")

	errEnded = errors.New("the update has ended: its Tx can be used only until the function returns")
)

// run runs the function. If the function has written but not read, run adds a read.
func (tx *Tx) run(ctx context.Context, fn func(ctx context.Context, tx *Tx) error) error {
	ctx = context.WithValue(ctx, updating{tx.lock}, true)
	ctx = context.WithValue(ctx, enclosingTx{}, tx)
	err := fn(ctx, tx)
	tx.mu.Lock()
	err = cmp.Or(err, tx.refused)
	tx.refused = errEnded
	last := err == nil && tx.revision == 0 && len(tx.changed) > 0
	tx.mu.Unlock()
	if last {
		_, err = tx.read(clientv3.OpGet(tx.client.space.Fence(tx.lock)))
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.over = true
	if tx.overtaken { // no matter what fn has returned
		return errOvertaken
	}
	return err
}

// running reports whether the function may still use tx.
func (tx *Tx) running() bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return !tx.over
}

// read reads records if all compares still hold. The first read also adds a compare of
// the lock's fence, for everything that follows.
func (tx *Tx) read(op clientv3.Op) ([]*mvccpb.KeyValue, error) {
	c, fence := tx.client, tx.client.space.Fence(tx.lock)
	ctx, cancel := outcome.WithTimeout(tx.ctx, c.config.DialTimeout)
	defer cancel()
	tx.mu.Lock()
	ifs := tx.ifs
	tx.mu.Unlock()
	resp, err := outcome.Ask(ctx, c.members, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.etcd.Txn(ctx).If(ifs...).Then(op, clientv3.OpGet(fence)).Commit()
	})
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.over { // the function has returned without waiting for this read
		return nil, errEnded
	}
	if err != nil {
		tx.readFailed = true
		return nil, outcome.ReadError(ctx, fmt.Sprintf("read records of %q", tx.lock), err, c.etcd.Endpoints())
	}
	if !resp.Succeeded {
		tx.overtaken = true
		return nil, errStartOver
	}
	switch m := one(kvs(resp, 1)).GetModRevision(); {
	case tx.revision == 0:
		tx.revision, tx.fence = resp.Header.Revision, m
		tx.ifs = append(ifs[:len(ifs):len(ifs)], clientv3.Compare(clientv3.ModRevision(fence), "=", m))
		tx.overtaken = tx.free && m == 0 // the lock's first update has no fence to compare, so it takes the lock
	case m != tx.fence: // several goroutines have made the first read, and another client has written in between
		tx.overtaken = true
	}
	found := kvs(resp, 0)
	if tx.free { // in a full store, another holder can delete records without updating the fence
		for _, r := range found {
			tx.ifs = append(tx.ifs, clientv3.Compare(clientv3.ModRevision(string(r.Key)), "=", r.ModRevision))
		}
		tx.overtaken = tx.overtaken || len(tx.ifs) > kv.MaxTxnOps
	}
	if tx.overtaken {
		return nil, errStartOver
	}
	return found, nil
}

// Get returns a record's value, or nil if there is no such record.
func (tx *Tx) Get(key string) ([]byte, error) {
	if err := keys.CheckKey(key); err != nil {
		return nil, err
	}
	tx.mu.Lock()
	c, ok := tx.changed[key]
	tx.mu.Unlock()
	if ok {
		return bytes.Clone(c.value), nil
	}
	found, err := tx.read(clientv3.OpGet(tx.client.space.Record(tx.lock, key)))
	if len(found) == 0 {
		return nil, err
	}
	return append([]byte{}, found[0].Value...), nil
}

// List returns the records whose keys begin with prefix, sorted by key.
func (tx *Tx) List(prefix string) ([]kv.Record, error) {
	if err := keys.CheckKeyPrefix(prefix); err != nil {
		return nil, err
	}
	all := tx.client.space.Records(tx.lock)
	found, err := tx.read(clientv3.OpGet(all+prefix, clientv3.WithPrefix()))
	if err != nil {
		return nil, err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	var list []kv.Record
	for _, r := range found {
		key := strings.TrimPrefix(string(r.Key), all)
		if _, ok := tx.changed[key]; !ok {
			list = append(list, kv.Record{Key: key, Value: r.Value, Revision: r.ModRevision, Found: true})
		}
	}
	for key, c := range tx.changed {
		if strings.HasPrefix(key, prefix) && !c.deleted {
			list = append(list, kv.Record{Key: key, Value: bytes.Clone(c.value), Found: true})
		}
	}
	slices.SortFunc(list, func(a, b kv.Record) int { return strings.Compare(a.Key, b.Key) })
	return list, nil
}

// Put sets a record's value. The change is applied after the function has returned.
func (tx *Tx) Put(key string, value []byte) error {
	return tx.change(key, change{value: append([]byte{}, value...)})
}

// Delete removes a record. The change is applied after the function has returned.
func (tx *Tx) Delete(key string) error { return tx.change(key, change{deleted: true}) }

func (tx *Tx) change(key string, c change) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.refused == nil {
		tx.refused = keys.CheckKey(key)
	}
	if tx.refused != nil {
		return tx.refused
	}
	if tx.changed == nil {
		tx.changed = map[string]change{}
	}
	if tx.changed[key] = c; len(tx.changed) > kv.MaxTxnOps {
		tx.refused = fmt.Errorf("update %q: more than %d records are changed at once", tx.lock, kv.MaxTxnOps)
	}
	return tx.refused
}

// write returns the write that applies all changes and updates the fence.
func (tx *Tx) write(fence keys.FenceValue) *journal.Write {
	w := &journal.Write{Locks: []string{tx.lock}, If: tx.ifs, Then: []clientv3.Op{clientv3.OpPut(tx.client.space.Fence(tx.lock), string(fence))}}
	for _, key := range slices.Sorted(maps.Keys(tx.changed)) {
		record := tx.client.space.Record(tx.lock, key)
		if c := tx.changed[key]; c.deleted {
			w.Then = append(w.Then, clientv3.OpDelete(record))
		} else {
			w.Then = append(w.Then, clientv3.OpPut(record, string(c.value)))
		}
	}
	return w
}
