package client

import "errors"

// With users enabled, etcd checks a user's rights on every key of a lease at each put
// under it, so locks would get slower the more of them are held. Once the default session holds
// retireThreshold locks, new locks therefore go to a new session, and the old one ends with its
// last lock. But each session has to be renewed and checked, so a client with many locks needs
// larger ones: a session may grow as large as the others together, up to maxHeld, unless it grants
// maxChurn locks in a row without growing.
//
// A claim counts from before it is put, because waiters have keys, too, and a burst of requests would otherwise all
// choose the same session.
const (
	retireThreshold = 50
	maxHeld         = 500
	maxChurn        = 5
)

// maxSessionLocks takes the place of these limits for a client without a user. Members refuse to attach
// more than 30,000 keys to one lease, because all writes wait while it ends.
const maxSessionLocks = 20_000

// size counts the claims of a session, whether they hold, wait, or are about to be put.
type size struct {
	claims int
	peak   int // the highest number of claims so far
	churn  int // how many locks were requested since that peak
}

// add counts a lock that is requested.
func (s *size) add(claims int) {
	s.claims += claims
	s.churn++
	if s.claims > s.peak {
		s.peak, s.churn = s.claims, 0
	}
}

// asUser reports whether the client identifies itself to the members, so that etcd may
// check its rights.
func (cfg Config) asUser() bool {
	hasCertificate := cfg.TLS != nil && (len(cfg.TLS.Certificates) > 0 || cfg.TLS.GetClientCertificate != nil)
	return cfg.Username != "" || cfg.TLSFiles.Cert != "" || hasCertificate
}

// retire stops new locks from using a session that has reached its limit, and reports whether the session is
// retired.
func (s *Session) retire() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.retireLocked()
}

func (s *Session) retireLocked() bool {
	if !s.client.config.asUser() {
		s.retired = s.retired || s.size.claims >= maxSessionLocks
		return s.retired
	}
	others := int(s.client.claims.Load()) - s.size.claims
	growing := s.size.claims < min(others, maxHeld) && s.size.churn < maxChurn
	s.retired = s.retired || s.size.claims >= retireThreshold && !growing
	return s.retired
}

// errRetired means that the default session was retired before a request could put its claims.
var errRetired = errors.New("the session takes no more locks")

// reserve counts the ticket's claims as its session's, until it is released. It fails if the request should use the
// next default session instead.
func (t *ticket) reserve() error {
	s := t.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.movable && s.retireLocked() {
		return errRetired
	}
	t.reserved = len(t.request.names)
	s.size.add(t.reserved)
	s.client.claims.Add(int64(t.reserved))
	return nil
}

// unreserve undoes reserve, if that has succeeded.
func (t *ticket) unreserve() {
	s := t.session
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size.claims -= t.reserved
	s.client.claims.Add(-int64(t.reserved))
}

// closeIfDone closes a retired session that is no longer needed. The caller holds s.mu.
func (s *Session) closeIfDone() {
	if s.retired && s.held != nil && len(s.held) == 0 && s.using == 0 {
		s.client.core.Background(func() { _ = s.Close() }) // what it cannot release ends with its TTL
	}
}
