package traffic

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
)

// httpHold takes a lock and uses its records through the HTTP API, by the rules of docs/http.md.
// It is both a handle and a store.
type httpHold struct {
	*task
	api int // the one that has answered last
	seq fencing.Sequencer
	ctx context.Context // ends with the hold
	end context.CancelCauseFunc

	session string // its ID, if the hold has one
	claim   string // the path of its request, once that has been granted in a session

	deadline time.Time // processes of the simulator need no mutex

	revision   string   // the last Fence-Revision
	unanswered *request // a write that has to be sent again before anything is read
}

type request struct {
	method, path string
	revision     string
	body         string
	wait         time.Duration // how long the server may keep it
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

// send sends a request to one API after the other, until it gets an answer that is not a failure.
func (h *httpHold) send(ctx context.Context, r request) (response, error) {
	for {
		resp, err := h.sendOnce(ctx, r)
		if err == nil && resp.status < http.StatusInternalServerError {
			return resp, nil
		}
		h.api++
		if !rest(ctx, 20*time.Millisecond) {
			return response{}, fmt.Errorf("%w: %s %s: %d, %v", fencing.ErrUnavailable, r.method, r.path, resp.status, err)
		}
	}
}

func (h *httpHold) sendOnce(ctx context.Context, r request) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, r.wait+h.cfg.TTL/6)
	defer cancel()
	apis := h.cfg.Sim.APIs
	req, err := http.NewRequestWithContext(ctx, r.method, apis[h.api%len(apis)]+"/v1/"+r.path, strings.NewReader(r.body))
	if err != nil {
		return response{}, err
	}
	if h.seq.Token != 0 {
		req.Header.Set("Fencing-Token", h.seq.String())
	}
	if r.revision != "" {
		req.Header.Set("Fence-Revision", r.revision)
	}
	resp, err := h.cfg.Sim.Transport.RoundTrip(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, resp.Header, body}, err
}

// takeOverHTTP waits for a hold, and renews it until it is released. Every other one is in a session.
func (t *task) takeOverHTTP(ctx context.Context) (handle, error) {
	h := &httpHold{task: t, api: t.rand.IntN(len(t.cfg.Sim.APIs))}
	claim := fmt.Sprintf("locks/%s?id=%s", t.lock, rand.Text())
	options := fmt.Sprintf("&ttl=%d", t.cfg.TTL/time.Second)
	if t.rand.IntN(2) == 0 {
		if err := h.openSession(ctx); err != nil {
			return nil, err
		}
		claim, options = fmt.Sprintf("locks/%s?session=%s&request=1", t.lock, h.session), ""
	}
	acquire := request{method: http.MethodPost, wait: time.Second}
	acquire.path = fmt.Sprintf("%s&wait=1&owner=%s%s", claim, t.cfg.Client, options)
	resp, err := h.send(ctx, acquire)
	for err == nil && resp.status == http.StatusLocked {
		if h.session != "" {
			_ = h.renew(ctx) // if the session has ended, the next request says so
		}
		resp, err = h.send(ctx, acquire)
	}
	if err == nil && resp.status != http.StatusOK {
		err = resp.err()
	}
	if err == nil {
		h.seq, err = fencing.ParseSequencer(resp.header.Get("Fencing-Token"))
	}
	if h.session != "" {
		h.claim = claim
	}

	// The request may have waited, so only a renewal says how long the hold lasts.
	if err == nil {
		err = h.renew(ctx)
	}
	if err == nil && time.Now().After(h.deadline) {
		err = errNoRenewal
	}
	if err != nil {
		withdraw, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		_, _ = h.send(withdraw, request{method: http.MethodDelete, path: claim}) // or it expires
		return nil, err
	}
	h.ctx, h.end = context.WithCancelCause(context.Background())
	go h.keepAlive()
	return h, nil
}

// openSession opens a session that is left to expire, so that late duplicates of its requests still find it.
func (h *httpHold) openSession(ctx context.Context) error {
	resp, err := h.send(ctx, request{method: http.MethodPost, path: fmt.Sprintf("sessions?ttl=%d", h.cfg.TTL/time.Second)})
	if err != nil {
		return err
	}
	if resp.status != http.StatusOK {
		return resp.err()
	}
	h.session = resp.header.Get("Session")
	return nil
}

var errNoRenewal = fmt.Errorf("%w: no renewal before the deadline", client.ErrLost)

// keepAlive renews the hold three times in each TTL, and ends it at its deadline.
func (h *httpHold) keepAlive() {
	for h.ctx.Err() == nil {
		ctx, cancel := context.WithDeadlineCause(h.ctx, h.deadline, errNoRenewal)
		stop := context.AfterFunc(ctx, func() { h.end(context.Cause(ctx)) }) // a proxy may keep the request for longer
		rest(ctx, time.Until(h.deadline.Add(h.cfg.TTL/3-h.trust())))
		if err := h.renew(ctx); errors.Is(err, client.ErrLost) {
			h.end(err)
		} else if err != nil {
			rest(ctx, 50*time.Millisecond)
		}
		stop()
		cancel()
	}
}

// trust returns how long the hold can be trusted after a renewal was sent.
func (h *httpHold) trust() time.Duration { return h.cfg.TTL - max(h.cfg.TTL/10, 500*time.Millisecond) }

// renew sometimes asks for one more second, which moves the hold to another lease. It does not
// count on that second: an earlier renewal may still be on its way.
func (h *httpHold) renew(ctx context.Context) error {
	sent, seconds := time.Now(), int(h.cfg.TTL/time.Second)+h.rand.IntN(2)
	path := fmt.Sprintf("locks/%s?ttl=%d", h.lock, seconds)
	if h.session != "" {
		path = "sessions/" + h.session
	}
	resp, err := h.send(ctx, request{method: http.MethodPut, path: path})
	if err == nil && resp.status == http.StatusOK && h.claim != "" { // a session's renewal does not show a break
		resp, err = h.send(ctx, request{method: http.MethodPost, path: h.claim + "&wait=1"})
	}
	switch {
	case err != nil:
		return err
	case resp.status == http.StatusConflict, resp.status == http.StatusGone:
		return fmt.Errorf("%w: a renewal was refused", client.ErrLost)
	case resp.status != http.StatusOK:
		return resp.err()
	case ctx.Err() == nil:
		h.deadline = sent.Add(h.trust())
	}
	return nil
}

func (h *httpHold) Context() context.Context { return h.ctx }

func (h *httpHold) Done() <-chan struct{} { return h.ctx.Done() }

func (h *httpHold) Deadline() time.Time { return h.deadline }

func (h *httpHold) Unlock(ctx context.Context) error {
	if time.Now().After(h.deadline) {
		h.end(errNoRenewal)
	}
	lost := context.Cause(h.ctx)
	h.end(nil)
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	resp, err := h.send(ctx, request{method: http.MethodDelete, path: "locks/" + h.lock})
	switch {
	case lost != nil:
		return lost
	case err != nil, resp.status == http.StatusConflict: // a duplicate may have released it
		return fencing.ErrUncertain
	case resp.status != http.StatusNoContent:
		return resp.err()
	}
	return nil
}

// decide sends the last write again until it can no longer be applied. It reports whether
// the answer says that it was applied.
func (h *httpHold) decide(ctx context.Context) (applied bool, _ error) {
	if h.unanswered == nil {
		return false, nil
	}
	resp, err := h.send(ctx, *h.unanswered)
	if err != nil {
		return false, err
	}
	switch resp.status {
	case http.StatusNoContent, http.StatusNotFound:
		h.revision, h.unanswered = resp.header.Get("Fence-Revision"), nil
		return true, nil
	case http.StatusConflict, http.StatusPreconditionFailed:
		h.unanswered = nil
		return false, nil
	}
	return false, resp.err()
}

func (h *httpHold) write(ctx context.Context, method, key, value string) error {
	if _, err := h.decide(ctx); err != nil {
		return err
	}
	h.unanswered = &request{method: method, path: h.recordPath(key), revision: h.revision, body: value}
	if applied, err := h.decide(ctx); !applied {
		return errors.Join(fencing.ErrUncertain, err)
	}
	return nil
}

func (h *httpHold) read(ctx context.Context, path string) (response, error) {
	if _, err := h.decide(ctx); err != nil {
		return response{}, err
	}
	resp, err := h.send(ctx, request{method: http.MethodGet, path: path})
	switch {
	case err != nil:
		return resp, err
	case resp.status == http.StatusConflict:
		h.end(fmt.Errorf("%w: a read was refused", client.ErrLost))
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
	return errors.New("the HTTP API has no transactions")
}
