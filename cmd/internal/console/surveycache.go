package console

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// surveyCache holds the latest survey of the members for the pages that have one login. Other logins cannot share it,
// because the members' answers depend on who asks: a certificate is valid at only one member, and any member may refuse a token.
type surveyCache struct {
	busy   chan struct{} // a context-aware mutex, held during a survey
	latest atomic.Pointer[surveyResult]
}

// surveyResult is the state of the members at one moment. It never changes.
type surveyResult struct {
	members []member
	at      time.Time // when the survey ended
	outage  bool      // the locks could not be read at the time
}

// usable reports whether r, which may be nil, is younger than age, and no outage has begun or ended since.
func (r *surveyResult) usable(outage bool, age time.Duration) bool {
	return r != nil && r.outage == outage && time.Since(r.at) < age
}

// surveyCacheFor returns the cache for the login in ctx.
func (c *Console) surveyCacheFor(ctx context.Context) *surveyCache {
	login, _ := outgoing.CallerOf(ctx)
	return c.surveys.get(login, func() *surveyCache { return &surveyCache{busy: make(chan struct{}, 1)} })
}

// latestSurvey returns the latest survey for the login in ctx, after repeating it if it is due. A failure is not cached.
func (c *Console) latestSurvey(ctx context.Context, outage, stream bool) (*surveyResult, error) {
	own := c.surveyCacheFor(ctx)

	// During an outage, a survey may wait for timeouts, so a page that is being loaded leaves it to its stream.
	if latest := own.latest.Load(); !stream && outage && latest.usable(outage, maxAge) {
		return latest, nil
	}

	select {
	case own.busy <- struct{}{}:
		defer func() { <-own.busy }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if latest := own.latest.Load(); latest.usable(outage, surveyInterval) {
		return latest, nil
	}

	var known []member
	if last := c.knownMembers.Load(); last != nil {
		known = *last
	}
	members, err := c.surveyAsViewer(ctx, known, outage)
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil { // the viewer has left, so failures say nothing about the cluster
		return nil, ctx.Err()
	}

	if len(members) > 0 {
		c.knownMembers.Store(&members)
	}
	result := &surveyResult{members: members, at: time.Now(), outage: outage}
	own.latest.Store(result)
	return result, nil
}
