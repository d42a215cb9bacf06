package console

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

// denialTimeout limits the check of whether a user may read everything. A member without a leader can grant access
// but never denies it, because the other members may know of newer permissions.
const denialTimeout = time.Second

// minPrefixesAge is how long an open page reuses its viewer's prefixes. Reading the user and each of its roles goes through Raft.
const minPrefixesAge = 5 * time.Second

// viewer is a request for a page. If it is a stream, it lasts for many renderings.
type viewer struct {
	*http.Request
	prefixes []string // the prefixes whose locks the viewer may read; empty only until a rendering has looked them up
	stream   bool
	cost     costMeter // of rendering
	health   health    // of the cluster, at the last rendering

	prefixesExpire time.Time // when to look up the prefixes again
	prefixesCost   costMeter

	// Unlike snapshots, the history is not shared. It is read with each viewer's own credentials.
	period cachedHistory // the events that the page lists
	search cachedHistory // the events that the page counts, if the list does not cover the whole period
	moment cachedHistory // the holders at the time that the viewer has picked, if any

	revealed recordList // the record whose value the viewer has asked for, if any; not shared either
}

// noteHealth expires the viewer's history if a member has failed or returned, since other events may now be known.
func (v *viewer) noteHealth(now health) {
	if now == v.health {
		return
	}

	v.health = now
	for _, h := range []*cachedHistory{&v.period, &v.search, &v.moment} {
		h.expires = time.Time{}
		h.cost = costMeter{}
	}
}

// readmit starts over after a refusal, because the viewer's token may have expired, or its roles may have changed.
// It drops everything that was read with the earlier rights.
func (v *viewer) readmit(refusal error) error {
	*v = viewer{Request: v.Request, stream: v.stream}
	if !auth.NeedsLogin(refusal) {
		return nil
	}

	login, ok := v.Context().Value(auth.LoginKey{}).(auth.Login)
	if !ok {
		return refusal
	}
	if err := login.Repeat(); err != nil {
		return loginError{err}
	}
	return nil
}

// updatePrefixes looks up the viewer's prefixes if they are unknown or have expired. The loss of a prefix shows at once, as a
// refusal, but nothing announces a grant. If a repeated lookup gets no answer, the viewer keeps the prefixes that it has.
func (c *Console) updatePrefixes(v *viewer) error {
	start := time.Now()
	known := len(v.prefixes) > 0
	mayGainSome := auth.LoggedIn(v.Context()) && !slices.Contains(v.prefixes, "")
	if known && (!mayGainSome || v.health.outage || start.Before(v.prefixesExpire)) {
		return nil
	}

	prefixes, err := c.readablePrefixes(v.Request)
	if err != nil && (!known || auth.Refused(err)) {
		return err
	}
	if err == nil && !slices.Equal(prefixes, v.prefixes) { // the history that has been read covers other prefixes
		*v = viewer{Request: v.Request, stream: v.stream, prefixes: prefixes}
	}

	v.prefixesExpire = time.Now().Add(max(cacheAge(v.prefixesCost.measure(time.Since(start))), minPrefixesAge))
	return nil
}

// readablePrefixes returns the prefixes of the names that the viewer may read. If there are none,
// it returns the cluster's refusal.
func (c *Console) readablePrefixes(r *http.Request) ([]string, error) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	all := []string{""}
	if !auth.LoggedIn(ctx) {
		return all, c.checkRead(ctx, all)
	}

	brief, cancel := context.WithTimeout(ctx, denialTimeout)
	defer cancel()
	if err := c.checkRead(brief, all); err == nil || auth.NeedsLogin(err) {
		return all, err
	}

	user := auth.User(r)
	if user == "" {
		user = r.TLS.PeerCertificates[0].Subject.CommonName
	}
	prefixes, err := diagnose.GrantedPrefixes(ctx, c.core, user)
	if err != nil && !errors.Is(err, rpctypes.ErrUserNotFound) { // a cluster without users ignores certificates
		return nil, err
	}

	if len(prefixes) == 0 {
		prefixes = all
	}
	return prefixes, c.checkRead(ctx, prefixes)
}

// checkRead returns nil if the viewer may read everything below the prefixes.
func (c *Console) checkRead(ctx context.Context, prefixes []string) error {
	for _, prefix := range prefixes {
		if err := inspect.CheckRead(ctx, c.core, prefix); err != nil {
			return err
		}
	}
	return nil
}
