package traffic

// This file runs an update through the HTTP API, as the clients for Python, JavaScript and Java do.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const updatePaths = "update/"

// spoiledUpdates is the percentage of commits that are sent only after one of their locks was taken or released.
const spoiledUpdates = 30

// updateOverHTTP runs a request without its locks, and after a conflict under them.
func (t *task) updateOverHTTP(ctx context.Context, p payment, fn onceFunc) (kv.Outcome, error) {
	outcome, err := t.runOverHTTP(ctx, p, nil, fn)
	if !errors.Is(err, kv.ErrConflict) {
		return outcome, err
	}

	parts := t.acquireOverHTTP(ctx, p.names)
	defer releaseAll(parts)
	if len(parts) < len(p.names) {
		return kv.Outcome{}, errors.New("the locks were not acquired")
	}
	outcome, err = t.runOverHTTP(ctx, p, parts, fn)
	// sim:reached request: it is committed over HTTP under its locks; if err == nil && !outcome.Repeat
	return outcome, err
}

// runOverHTTP is one run of an update. It names the sequencers of the held parts.
func (t *task) runOverHTTP(ctx context.Context, p payment, held []*part, fn onceFunc) (kv.Outcome, error) {
	req := p.request()
	u := &httpUpdate{task: t, names: p.names}
	for _, name := range p.names {
		lock := updateLock{Lock: name}
		if i := slices.IndexFunc(held, func(p *part) bool { return p.lock == name }); i >= 0 {
			lock = updateLock{Sequencer: held[i].own.(*httpHold).id.String()}
		}
		u.locks = append(u.locks, lock)
	}

	u.began = history.Now()
	once := map[string]any{"lock": req.Lock, "id": req.ID, "input": req.Input, "remember": int(req.Remember / time.Second)}
	if stored, err := u.read("once", once); err != nil || stored.Result != nil {
		return kv.Outcome{Result: stored.Result, Repeat: true}, err
	}

	if t.percent(slowStarter) { // so that others write between the snapshot and the function's reads
		sleep(ctx, t.upTo(t.cfg.Think))
	}
	result, err := fn(ctx, u)
	if err != nil {
		return kv.Outcome{}, err
	}
	once["result"] = result

	// Faults rarely come between an update's read and its commit, so some commits are refused on purpose. A lock that is taken
	// and released without a write would admit their late duplicates.
	if t.percent(spoiledUpdates) {
		if held == nil {
			defer releaseAll(t.acquireOverHTTP(ctx, p.names[:1]))
		} else {
			held[0].release()
		}
	}
	return kv.Outcome{Result: result}, u.commit(ctx, once)
}

// httpUpdate implements [kv.Txs] for a function that reads before it writes, and does not delete.
type httpUpdate struct {
	*task
	names    []string
	locks    []updateLock
	snapshot string
	began    history.Time // just before the read that returned the snapshot
}

type updateLock struct {
	Lock      string         `json:"lock,omitempty"`
	Sequencer string         `json:"sequencer,omitempty"`
	Changes   []commitChange `json:"changes,omitempty"`
}

type updateRead struct {
	Snapshot string
	Values   map[string][]byte
	Records  []kv.Record
	Result   []byte
}

// post sends a request of the update, with one more field.
func (u *httpUpdate) post(ctx context.Context, path, field string, value any) (response, error) {
	body, err := json.Marshal(map[string]any{"locks": u.locks, "snapshot": u.snapshot, field: value})
	if err != nil {
		return response{}, err
	}

	resp, err := u.send(ctx, request{method: http.MethodPost, path: updatePaths + path, body: string(body)})
	if resp.status == http.StatusPreconditionFailed {
		err = kv.ErrConflict
	}
	return resp, err
}

func (u *httpUpdate) read(field string, value any) (read updateRead, _ error) {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()

	resp, err := u.post(ctx, "read", field, value)
	if err := cmp.Or(err, resp.want(http.StatusOK)); err != nil {
		return updateRead{}, err
	}
	err = json.Unmarshal(resp.body, &read)
	u.snapshot = read.Snapshot
	return read, err
}

// commit repeats the commit until it is decided, or until the process is told to stop.
func (u *httpUpdate) commit(ctx context.Context, once any) error {
	opening, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	s, err := u.joinSession(opening)
	if err != nil {
		return err
	}
	n := s.newRequest(u.task, "")
	defer n.forget()

	resp, err := u.post(ctx, fmt.Sprintf("commit?session=%s&request=%d", s.id, n.number), "once", once)
	switch resp.status {
	case http.StatusNoContent, http.StatusConflict, http.StatusPreconditionFailed:
		return cmp.Or(err, resp.want(http.StatusNoContent))
	}
	return errors.Join(fencing.ErrUncertain, cmp.Or(err, resp.err()))
}

func (u *httpUpdate) Of(lock string) kv.Tx { return httpTx{update: u, lock: lock} }

type httpTx struct {
	kv.Tx
	update *httpUpdate
	lock   string
}

func (tx httpTx) Get(key string) ([]byte, error) {
	read, err := tx.update.read("get", map[string]string{"lock": tx.lock, "key": key})
	return read.Values[tx.lock], err
}

func (tx httpTx) List(prefix string) ([]kv.Record, error) {
	read, err := tx.update.read("list", map[string]string{"lock": tx.lock, "prefix": prefix})
	return read.Records, err
}

func (tx httpTx) Put(key string, value []byte) error {
	lock := &tx.update.locks[slices.Index(tx.update.names, tx.lock)]
	lock.Changes = append(lock.Changes, commitChange{Key: key, Value: value})
	return nil
}

// acquireOverHTTP takes locks through the HTTP API, in the same order as AcquireAll, until one fails. Each is a hold of its
// own, as it is for the API.
func (t *task) acquireOverHTTP(ctx context.Context, names []string) (parts []*part) {
	for _, name := range slices.Sorted(slices.Values(names)) {
		account := t.withLock(name)
		h := account.acquire(ctx, account.chooseHTTP(false))
		if h == nil {
			break
		}
		parts = append(parts, h.parts[0])
	}
	return parts
}

// releaseAll releases parts side by side. One after the other, their timeouts would exceed exitTimeout.
func releaseAll(parts []*part) {
	var releasing sync.WaitGroup
	for _, p := range parts {
		if !p.released {
			releasing.Go(p.release)
		}
	}
	releasing.Wait()
}
