package console

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// beginOutage marks the locks of s as the last known ones. It forgets their sessions: without a
// quorum no lease is renewed or expires, so nothing is known about when a claim ends.
func (s *snapshot) beginOutage(ctx context.Context) {
	forget := func(claims []diagnose.Claim) []diagnose.Claim {
		claims = slices.Clone(claims) // earlier snapshots share them
		for i := range claims {
			claims[i].Session = diagnose.Session{}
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

// readLocal fills s from the data of any member that answers, for a console that is first opened
// during an outage. That state is at least as recent as its latest claim.
func (c *Console) readLocal(ctx context.Context, prefixes []string, s *snapshot) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	get := func(ctx context.Context, page clientv3.Op) (*clientv3.GetResponse, error) {
		clientv3.WithSerializable()(&page)
		resp, err := core.Of(c.client).Etcd().Do(ctx, page)
		return resp.Get(), err
	}
	queues := map[keys.Key][]keys.Claim{}
	limits := map[string]int{}
	var latest time.Time
	for _, prefix := range prefixes {
		for _, scanner := range []kv.Scanner{
			{Prefix: c.space.Locks(prefix), Within: c.space.LockRanges(prefix)},
			{Prefix: c.space.Semaphores() + prefix, Within: c.space.SemaphoreRanges(prefix)},
		} {
			for found, err := range scanner.Keys(ctx, get) {
				if err != nil {
					return err
				}
				switch key := c.space.Parse(string(found.Key)); key.Type {
				case keys.LimitKey:
					limits[key.Name], _ = keys.ParseLimit(found.Value) // 0 if invalid, as in ListSemaphores
				case keys.ClaimKey, keys.PermitKey:
					claim := keys.Claim{
						ClaimValue: keys.DecodeClaim(found.Value).Abridged(),
						Lock:       key.Name,
						Key:        string(found.Key),
						Token:      fencing.Token(found.CreateRevision),
						Lease:      found.Lease,
					}
					queues[key] = append(queues[key], claim)
					if claim.Since.After(latest) && claim.Since.Before(s.at) {
						latest = claim.Since
					}
				}
			}
		}
	}
	var all []diagnose.Lock
	for key, queue := range queues {
		keys.Sort(queue)
		rule := keys.Rule{Semaphore: key.Type == keys.PermitKey, Limit: limits[key.Name]}
		holders, waiters := rule.Split(queue)
		if rule.Semaphore {
			info := client.SemaphoreInfo{Name: key.Name, Limit: rule.Limit, Holders: holders, Waiters: waiters}
			all = append(all, diagnose.SemaphoreOf(info, nil))
		} else {
			all = append(all, diagnose.LockOf(client.LockInfo{Name: key.Name, Holders: holders, Waiters: waiters}, nil))
		}
	}
	s.outage = true
	s.local = true
	s.read = latest.Local()
	s.setLocks(ctx, all)
	return nil
}

// silent reports whether no member answers, so that further requests would only delay the page.
func (s *snapshot) silent() bool {
	return s.outage && !slices.ContainsFunc(s.members(), func(m member) bool { return m.Up })
}

// describeAge says how old the locks of an outage are.
func (s *snapshot) describeAge() string {
	when := clock(s.read, s.at) + ", " + longDuration(s.at.Sub(s.read)) + " ago"
	switch {
	case !s.local:
		return "This is the last known state, from " + when + "."
	case s.read.IsZero():
		return "This is the last state that one member knows. Its age is unknown."
	}
	return "This is the last state that one member knows. Its latest claim is from " + when + "."
}
