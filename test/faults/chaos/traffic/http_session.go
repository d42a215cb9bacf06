package traffic

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// This file sends what the Python and JavaScript clients send. All tasks of a process share one session, and
// number their requests in it. A request that is refused or overtaken gets a new number. A request whose caller has
// left is canceled at once, so the cancellation may arrive first. If a bug leaves a claim in a queue, the claim stays
// there for as long as the session is used, and the checks find it.

const (
	// firstTry is the percentage of waiters that begin with a try, as a program may. The others wait at once, as our clients do.
	firstTry = 50

	// closers is the percentage of cases in which a session's last claim ends by closing the session, as when a program exits.
	closers = 5

	// closeTimeout bounds the attempts to tell the cluster that a session has ended. After that, the session is left to expire.
	closeTimeout = 3 * time.Second
)

var (
	errSessionGone   = fmt.Errorf("%w: the session has ended", client.ErrLost)
	errSessionClosed = fmt.Errorf("%w: the session was closed", client.ErrLost)
)

// httpSession is a session of the HTTP API.
type httpSession struct {
	*process
	id     string
	trust  *httpTrust
	closed chan struct{} // closed when the cluster has been told of its end, or could not be

	mu     sync.Mutex
	number int       // the number of the last request
	claims int       // requests that may have a claim
	used   time.Time // when the last request ended
}

// joinSession returns the session of the process, and opens one if there is none.
func (p *process) joinSession(ctx context.Context) (*httpSession, error) {
	select {
	case p.opening <- struct{}{}:
		defer func() { <-p.opening }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if p.session != nil && p.session.trust.err() == nil {
		return p.session, nil
	}

	sent := time.Now()
	resp, err := p.send(ctx, request{method: http.MethodPost, path: fmt.Sprintf("sessions?ttl=%d", p.cfg.TTL/time.Second)})
	if err := cmp.Or(err, resp.want(http.StatusOK)); err != nil {
		return nil, err
	}

	s := &httpSession{process: p, id: resp.header.Get("Session"), closed: make(chan struct{}), used: time.Now()}
	s.trust = p.newTrust(context.Background(), sent)
	p.session = s
	go s.run()
	return s, nil
}

// run renews the session until it is lost, closed or unused for a TTL, and then ends it in the cluster.
func (s *httpSession) run() {
	defer close(s.closed)
	path := "sessions/" + s.id
	s.trust.keep(func(ctx context.Context) error {
		if s.closeIfIdle() {
			return errSessionClosed
		}
		resp, err := s.send(ctx, request{method: http.MethodPut, path: path})
		return cmp.Or(err, resp.stillHolds(http.StatusOK))
	})

	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	_, _ = s.send(ctx, request{method: http.MethodDelete, path: path})
}

// closeIfIdle ends the session if it has had no request for a TTL, and reports whether it did.
func (s *httpSession) closeIfIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	idle := s.claims == 0 && time.Since(s.used) > s.cfg.TTL
	if idle {
		s.trust.end(errSessionClosed)
	}
	return idle
}

func (s *httpSession) close() {
	s.trust.end(errSessionClosed)
	<-s.closed
}

// numbered is a request in a session, which may have a claim.
type numbered struct {
	*httpSession
	number int
	path   string
	holder remote.ID // set once granted, so that the release can report whether the lock was held
	closes bool      // close the session instead of canceling, if no other request remains
}

func (s *httpSession) newRequest(t *task, mode string) *numbered {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.number++
	s.claims++
	path := fmt.Sprintf("locks/%s?session=%s&request=%d", t.lock, s.id, s.number)
	switch mode {
	case history.Shared:
		path += "&shared=true"
	case history.Permit:
		path += fmt.Sprint("&limit=", history.Permits(t.lock))
	}
	return &numbered{httpSession: s, number: s.number, path: path, closes: t.percent(closers)}
}

// acquire sends the request, which waits for some seconds, or is a try. It ends with the session.
func (n *numbered) acquire(ctx context.Context, seconds int) (response, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.trust.ctx, cancel)()

	path := fmt.Sprintf("%s&wait=%d&owner=%s", n.path, seconds, n.cfg.Client)
	resp, err := n.send(ctx, request{method: http.MethodPost, path: path, wait: time.Duration(seconds) * time.Second})
	if resp.status == http.StatusGone {
		n.trust.end(errSessionGone)
	}
	return resp, err
}

// forget ends a request that has left nothing behind in the cluster.
func (n *numbered) forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.claims--
	n.used = time.Now()
}

// cancel cancels the request in the background, and retries until it gets an answer or the session ends. The channel gets the result.
func (n *numbered) cancel() <-chan error {
	n.mu.Lock()
	if n.closes && n.claims == 1 {
		n.trust.end(errSessionClosed)
	}
	n.mu.Unlock()

	result := make(chan error, 1)
	go func() {
		defer n.forget()
		resp, err := n.send(n.trust.ctx, request{method: http.MethodDelete, path: n.path, holder: n.holder})
		result <- cmp.Or(err, resp.want(http.StatusNoContent))
	}()
	return result
}

// takeInSession takes the task's lock in the session of its process, in as many requests and sessions as that takes.
func (t *task) takeInSession(ctx context.Context, mode string, try bool) (handle, error) {
	seconds := 1
	if try || t.percent(firstTry) {
		seconds = 0
	}

	var n *numbered
	for {
		if n == nil {
			s, err := t.joinSession(ctx)
			if err != nil {
				return nil, err
			}
			n = s.newRequest(t, mode)
		}

		resp, err := n.acquire(ctx, seconds)
		switch {
		case n.trust.err() != nil, resp.status == http.StatusConflict: // the request was overtaken, or broken while waiting
			n.forget()
			n = nil
		case resp.status == http.StatusOK:
			return t.holdInSession(n, resp)
		case resp.status == http.StatusLocked && seconds == 0: // a try that is refused leaves nothing behind
			n.forget()
			if try {
				return nil, resp.err()
			}
			n = nil
			seconds = 1
		case resp.status == http.StatusLocked:
			sleep(ctx, pollPause)
		default:
			n.cancel()
			return nil, cmp.Or(err, resp.err())
		}
	}
}

// holdInSession returns the hold of a request that was granted. Unlike the clients, which verify only a lock that
// a renewal has not listed, it verifies the hold as often as renewals are sent.
func (t *task) holdInSession(n *numbered, granted response) (handle, error) {
	id, err := remote.ParseID(granted.header.Get("Fencing-Token"))
	if err != nil {
		n.cancel()
		return nil, err
	}

	n.holder = id
	h := &httpHold{task: t, id: id, trust: t.newTrust(n.trust.ctx, time.Now()), session: n.trust}
	h.revision = granted.header.Get("Fence-Revision")
	verify := func(ctx context.Context) error {
		resp, err := h.send(ctx, request{method: http.MethodGet, path: "verify/" + h.lock})
		return cmp.Or(err, resp.stillHolds(http.StatusNoContent))
	}
	h.release = func(ctx context.Context) error {
		select {
		case err := <-n.cancel():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	go h.trust.keep(verify)
	return h, nil
}
