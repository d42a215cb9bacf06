package console

import (
	"context"
	"slices"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

// probeTimeout is how long a page that is loaded during an outage waits to find out whether the outage is over.
const probeTimeout = 500 * time.Millisecond

// canList reports whether the first of the locks below a prefix can be read promptly.
func (c *Console) canList(ctx context.Context, prefix string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	for _, err := range inspect.Locks(ctx, c.core, prefix) {
		return err == nil
	}
	return true
}

// beginOutage marks the locks of s as the last known state. It forgets their sessions: without a
// quorum no lease is renewed or expires, so nothing is known about when a claim ends.
func (s *snapshot) beginOutage(ctx context.Context) {
	forget := func(claims []diagnose.Claim) []diagnose.Claim {
		claims = slices.Clone(claims) // earlier snapshots share them
		for i := range claims {
			claims[i].LeaseStatus = diagnose.LeaseStatus{}
		}
		return claims
	}

	all := make([]diagnose.Lock, len(s.locks))
	for i, l := range s.locks {
		all[i] = l.Lock
		all[i].Holders = forget(l.Holders)
	}

	s.outage = true
	s.setLocks(ctx, all)
}

// silent reports whether no member answers, so that further requests would only delay the page.
func (s *snapshot) silent() bool { return s.outage && !anyUp(s.members) }

// health sums up the state of a cluster. It changes when an incident begins or ends.
type health struct {
	outage bool
	roles  string // of all members
}

func (s *snapshot) health() health {
	h := health{outage: s.outage}
	for _, m := range s.members {
		h.roles += m.Role() + ","
	}
	return h
}

// describeAge says how old the last known state is, or returns "" if the locks have never been read.
func (s *snapshot) describeAge() string {
	if s.read.IsZero() {
		return ""
	}
	return "This is the last known state, from " + clock(s.read, s.at) + ", " + longDuration(s.at.Sub(s.read)) + " ago."
}
