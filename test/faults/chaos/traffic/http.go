package traffic

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// A real process uses the HTTP API only for transfers between accounts. The simulator uses it for most workloads.

const (
	// hedgeDelay is how long an answer may be overdue before the next API gets the request, too.
	hedgeDelay = 300 * time.Millisecond

	// retryPause follows a failure. pollPause follows a wait that ended without a grant, because such a wait
	// returns at once if the claim ahead never ends.
	retryPause = 20 * time.Millisecond
	pollPause  = 50 * time.Millisecond
)

// newTransport returns what carries the HTTP requests of a process.
func newTransport(cfg Config) (http.RoundTripper, error) {
	if cfg.Sim != nil {
		return cfg.Sim.Transport, nil
	}

	files := transport.TLSInfo{TrustedCAFile: cfg.TLS.CACert, CertFile: cfg.TLS.Cert, KeyFile: cfg.TLS.Key}
	secure, err := files.ClientConfig()
	if err != nil {
		return nil, err
	}
	return &http.Transport{TLSClientConfig: secure, TLSHandshakeTimeout: opTimeout}, nil
}

type request struct {
	method, path string
	holder       remote.ID
	revision     string
	renewal      int64
	body         string
	wait         time.Duration // how long the server may hold the request open
}

type response struct {
	status int
	header http.Header
	body   []byte
}

func (r response) err() error {
	if r.status == http.StatusConflict || r.status == http.StatusGone {
		return fmt.Errorf("%w: %s", fencing.ErrNotHeld, r.body)
	}
	return fmt.Errorf("HTTP %d: %s", r.status, r.body)
}

// want returns an error unless the response has the given status.
func (r response) want(status int) error {
	if r.status == status {
		return nil
	}
	return r.err()
}

// stillHolds is like want, for a request whose refusal means a loss.
func (r response) stillHolds(status int) error {
	if r.status == http.StatusConflict || r.status == http.StatusGone {
		return fmt.Errorf("%w: a renewal or verification was refused", client.ErrLost)
	}
	return r.want(status)
}

// send sends a request to one API after the other, until it gets an answer that is not a failure. An attempt
// goes on while later ones are sent, and the API that answers is asked first next time.
func (p *process) send(ctx context.Context, r request) (response, error) {
	type answer struct {
		response
		api     int
		failure error
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	answers := make(chan answer)
	var last answer
	for api := int(p.api.Load()); ctx.Err() == nil; api++ {
		go func() {
			resp, err := p.sendOnce(ctx, api, r)
			select {
			case answers <- answer{resp, api, err}:
			case <-ctx.Done():
			}
		}()

		select {
		case last = <-answers:
			if last.failure == nil && last.status < http.StatusInternalServerError {
				p.api.Store(int64(last.api))
				return last.response, nil
			}
			sleep(ctx, retryPause)
		case <-time.After(r.wait + hedgeDelay):
		case <-ctx.Done():
		}
	}
	return response{}, fmt.Errorf("%w: %s %s: %d, %v", fencing.ErrUnavailable, r.method, r.path, last.status, last.failure)
}

func (p *process) sendOnce(ctx context.Context, api int, r request) (response, error) {
	apis := p.cfg.APIs
	ctx, cancel := context.WithTimeout(ctx, r.wait+time.Duration(len(apis))*hedgeDelay)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, r.method, apis[api%len(apis)]+"/v1/"+r.path, strings.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	if r.holder.Token != 0 {
		req.Header.Set("Fencing-Token", r.holder.String())
	}
	if r.revision != "" {
		req.Header.Set("Fence-Revision", r.revision)
	}
	if r.renewal != 0 {
		req.Header.Set("Renewal-Number", strconv.FormatInt(r.renewal, 10))
	}
	if r.path == commitPath || strings.HasPrefix(r.path, updatePaths) {
		req.Header.Set("Content-Type", "application/json")
	}

	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, resp.Header, body}, err
}

var errNoRenewal = fmt.Errorf("%w: no renewal before the deadline", client.ErrLost)

// httpTrust says how long a hold or a session can be relied on.
type httpTrust struct {
	ctx context.Context // ends with the hold or session
	end context.CancelCauseFunc
	ttl time.Duration

	mu      sync.Mutex // guards renewed, which only keep changes
	renewed time.Time  // when the last successful renewal was sent
}

func (p *process) newTrust(parent context.Context, sent time.Time) *httpTrust {
	t := &httpTrust{ttl: p.cfg.TTL, renewed: sent}
	t.ctx, t.end = context.WithCancelCause(parent)
	return t
}

func (t *httpTrust) deadline() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.renewed.Add(t.ttl - max(t.ttl/10, 500*time.Millisecond))
}

// err returns why the trust has ended, or nil. It reads the clock, so it is correct as soon as a paused process resumes.
func (t *httpTrust) err() error {
	if !time.Now().Before(t.deadline()) {
		t.end(errNoRenewal)
	}
	return context.Cause(t.ctx)
}

// keep calls renew three times in each TTL, until renew reports a loss, the deadline passes, or end is called.
func (t *httpTrust) keep(renew func(context.Context) error) {
	for sleep(t.ctx, time.Until(t.renewed.Add(t.ttl/3))) && t.err() == nil {
		ctx, cancel := context.WithDeadline(t.ctx, t.deadline())
		sent := time.Now()
		switch err := renew(ctx); {
		case errors.Is(err, client.ErrLost):
			t.end(err)
		case err != nil:
			sleep(ctx, retryPause)
		case t.err() == nil:
			t.mu.Lock()
			t.renewed = sent
			t.mu.Unlock()
		}
		cancel()
	}
}

// httpHold holds a lock and uses its records through the HTTP API, by the rules of docs/guides/http.md.
// It is both a handle and a store.
type httpHold struct {
	*task
	id      remote.ID
	trust   *httpTrust
	session *httpTrust // nil if the hold has a lease of its own

	// release ends the claim. It returns nil only if this call has deleted the claim.
	release func(ctx context.Context) error

	renewals   int64      // the number of the last renewal
	revision   string     // the last Fence-Revision
	unanswered *httpWrite // a write that has to be sent again before anything is read
}

// send sends a request with the hold's sequencer.
func (h *httpHold) send(ctx context.Context, r request) (response, error) {
	r.holder = h.id
	return h.process.send(ctx, r)
}

// These percentages control how locks are taken through the HTTP API.
const (
	ownLease       = 25 // acquisitions that use no session
	sharedOverHTTP = 15 // acquisitions in a session that are shared, if they may be
)

// chooseHTTP picks a way to take a lock through the HTTP API, which is usually a request in the session of the process.
func (t *task) chooseHTTP(mayShare bool) acquisition {
	w := acquisition{names: []string{t.lock}, mode: history.Bare, http: true, wait: longWait}
	switch {
	case history.Workload(t.lock) == permits:
		w.mode = history.Permit
	case t.percent(ownLease):
		w.take = t.takeOverHTTP
		return w
	case mayShare && t.percent(sharedOverHTTP):
		w.mode = history.Shared
	}

	w.take = func(ctx context.Context) (handle, error) { return t.takeInSession(ctx, w.mode, w.try) }
	switch n := t.rand.IntN(100); {
	case n < 25:
		w.try = true
	case n < 40:
		w.wait = t.upTo(2 * time.Millisecond) // the cancellation races with the request
	case n < 55:
		w.wait = t.upTo(2*t.cfg.Think + 5*time.Millisecond) // the cancellation races with the grant
	}
	return w
}

// takeOverHTTP waits for a hold with a lease of its own, and renews it until it is released.
func (t *task) takeOverHTTP(ctx context.Context) (handle, error) {
	h := &httpHold{task: t}
	claim := fmt.Sprintf("locks/%s?session=hold-%s", t.lock, rand.Text())
	acquire := request{method: http.MethodPost, wait: time.Second}
	acquire.path = fmt.Sprintf("%s&wait=1&owner=%s&ttl=%d", claim, t.cfg.Client, t.cfg.TTL/time.Second)

	resp, err := h.send(ctx, acquire)
	for resp.status == http.StatusLocked {
		sleep(ctx, pollPause)
		resp, err = h.send(ctx, acquire)
	}
	if err = cmp.Or(err, resp.want(http.StatusOK)); err == nil {
		h.id, err = remote.ParseID(resp.header.Get("Fencing-Token"))
		h.revision = resp.header.Get("Fence-Revision")
	}

	// The request may have waited, so only a renewal says how long the hold lasts.
	h.trust = t.newTrust(context.Background(), time.Now())
	if err == nil {
		err = h.renew(ctx)
	}
	if err := cmp.Or(err, h.trust.err()); err != nil {
		withdraw, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		_, _ = h.send(withdraw, request{method: http.MethodDelete, path: claim}) // if this fails, the claim expires
		return nil, err
	}

	h.release = func(ctx context.Context) error {
		resp, err := h.send(ctx, request{method: http.MethodDelete, path: "locks/" + h.lock})
		return cmp.Or(err, resp.want(http.StatusNoContent)) // after a refusal, a duplicate may have released it
	}
	go h.trust.keep(h.renew)
	return h, nil
}

// renew sometimes asks for one more second, which moves the hold to another lease. It does not
// count on that second: the next renewal may take it back without an answer.
func (h *httpHold) renew(ctx context.Context) error {
	seconds := int(h.cfg.TTL/time.Second) + mathrand.IntN(2) // not h.rand, which belongs to the task's goroutine
	path := fmt.Sprintf("locks/%s?ttl=%d", h.lock, seconds)
	h.renewals++
	resp, err := h.send(ctx, request{method: http.MethodPut, path: path, renewal: h.renewals})
	return cmp.Or(err, resp.stillHolds(http.StatusOK))
}

func (h *httpHold) Context() context.Context { return h.trust.ctx }

func (h *httpHold) Done() <-chan struct{} { return h.trust.ctx.Done() }

func (h *httpHold) Deadline() time.Time {
	if h.session != nil && h.session.deadline().Before(h.trust.deadline()) {
		return h.session.deadline()
	}
	return h.trust.deadline()
}

func (h *httpHold) Unlock(ctx context.Context) error {
	if h.session != nil {
		_ = h.session.err() // ends the hold, too
	}
	lost := h.trust.err()
	h.trust.end(nil)

	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	if err := h.release(ctx); err != nil && lost == nil {
		return fencing.ErrUncertain
	}
	return lost
}

// httpWrite is a request that changes records, and the holds whose sequencers it carries.
type httpWrite struct {
	request
	holds []*httpHold
}

// start sends the write for the first time. No earlier write of its holds may be unanswered. Even a refusal leaves
// the outcome unknown, because a duplicate may have been applied first.
func (w *httpWrite) start(ctx context.Context) error {
	for _, h := range w.holds {
		h.unanswered = w
	}
	if refusal, err := w.decide(ctx); refusal != nil || err != nil {
		return errors.Join(fencing.ErrUncertain, refusal, err)
	}
	return nil
}

// decide sends the write until it can no longer be applied, and returns an error if it still can.
// Otherwise, refusal is nil if the answer says that the write was applied.
func (w *httpWrite) decide(ctx context.Context) (refusal, err error) {
	resp, err := w.holds[0].process.send(ctx, w.request)
	switch {
	case err != nil:
		return nil, err
	case resp.status == http.StatusNoContent, resp.status == http.StatusNotFound && w.method == http.MethodDelete:
		for _, h := range w.holds {
			h.revision = resp.header.Get("Fence-Revision")
		}
	case resp.status == http.StatusConflict, resp.status == http.StatusPreconditionFailed:
		refusal = resp.err()
	default:
		return nil, resp.err()
	}

	for _, h := range w.holds {
		h.unanswered = nil
	}
	return refusal, nil
}

// decide makes sure that no earlier write of the hold can still be applied.
func (h *httpHold) decide(ctx context.Context) error {
	if h.unanswered == nil {
		return nil
	}
	_, err := h.unanswered.decide(ctx)
	return err
}

func (h *httpHold) write(ctx context.Context, method, key, value string) error {
	if err := h.decide(ctx); err != nil {
		return err
	}

	r := request{method: method, path: h.recordPath(key), holder: h.id, revision: h.revision, body: value}
	return (&httpWrite{r, []*httpHold{h}}).start(ctx)
}

func (h *httpHold) read(ctx context.Context, path string) (response, error) {
	if err := h.decide(ctx); err != nil {
		return response{}, err
	}

	resp, err := h.send(ctx, request{method: http.MethodGet, path: path})
	switch {
	case err != nil:
		return resp, err
	case resp.status == http.StatusConflict:
		h.trust.end(fmt.Errorf("%w: a read was refused", client.ErrLost))
		return resp, resp.err()
	case resp.status != http.StatusOK && resp.status != http.StatusNotFound:
		return resp, resp.err()
	}

	h.revision = resp.header.Get("Fence-Revision")
	return resp, nil
}

func (h *httpHold) recordPath(key string) string {
	return "kv/" + h.lock + "?key=" + url.QueryEscape(key)
}

func (h *httpHold) Get(ctx context.Context, key string) (string, error) {
	resp, err := h.read(ctx, h.recordPath(key))
	if err != nil || resp.status == http.StatusNotFound {
		return "", err
	}
	return string(resp.body), nil
}

func (h *httpHold) List(ctx context.Context, prefix string) (map[string]string, error) {
	resp, err := h.read(ctx, "records/"+h.lock+"?prefix="+url.QueryEscape(prefix))
	if err != nil {
		return nil, err
	}

	var body struct {
		Records []struct {
			Key   string
			Value []byte
		}
	}
	err = json.Unmarshal(resp.body, &body)

	found := map[string]string{}
	for _, r := range body.Records {
		found[r.Key] = string(r.Value)
	}
	return found, err
}

func (h *httpHold) Put(ctx context.Context, key, value string) error {
	return h.write(ctx, http.MethodPut, key, value)
}

func (h *httpHold) Delete(ctx context.Context, key string) error {
	return h.write(ctx, http.MethodDelete, key, "")
}

func (h *httpHold) Apply(context.Context, map[string]string) error {
	return errors.New("the workload bank does not use the HTTP API")
}
