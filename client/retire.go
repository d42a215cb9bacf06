package client

// With users enabled, etcd checks a user's rights on every key of a lease at each put
// under it, so locks would get slower the more of them are held. Once the default session holds
// retireThreshold locks, new locks therefore go to a new session, and the old one ends with its
// last lock. But each session has to be renewed and checked, so a client with many locks needs
// larger ones: a session may grow as large as the others together, up to maxHeld, unless it grants
// maxChurn locks in a row without growing.
const (
	retireThreshold = 50
	maxHeld         = 500
	maxChurn        = 5
)

// maxSessionLocks takes the place of these limits for a client without a user. Members refuse to attach
// more than 30,000 keys to one lease, because all writes wait while it ends.
const maxSessionLocks = 20_000

// size counts the claims that a session holds.
type size struct {
	claims int
	peak   int // the highest number of claims so far
	churn  int // how many locks were acquired since that peak
}

// add counts a lock that was acquired.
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
	if !s.client.config.asUser() {
		s.retired = s.retired || s.size.claims >= maxSessionLocks
		return s.retired
	}
	others := int(s.client.held.Load()) - s.size.claims
	growing := s.size.claims < min(others, maxHeld) && s.size.churn < maxChurn
	s.retired = s.retired || s.size.claims >= retireThreshold && !growing
	return s.retired
}

// closeIfDone closes a retired session that is no longer needed. The caller holds s.mu.
func (s *Session) closeIfDone() {
	if s.retired && s.held != nil && len(s.held) == 0 && s.using == 0 {
		s.client.core.Background(func() { _ = s.Close() }) // what it cannot release ends with its TTL
	}
}
