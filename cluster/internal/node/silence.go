package node

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

// A leader that hangs, or whose machine dies, closes no connections. Its heartbeats stop, but they also stop while its
// disk is slow. So a follower sends it a poll at every heartbeat, which it answers from memory. The polls also keep a
// connection open for the renewals that the follower forwards.
//
// A leader is silent if it has answered the previous poll, and the current one takes much longer than the recent ones.
// A distant or steadily busy leader is therefore not silent, and neither is one that cannot be polled at all, for
// example because a firewall is in the way or a certificate has expired.
//
// The wait for a connection counts too. Without TLS, the renewals of a large fleet get stuck on all the open connections
// to a dead leader before the next poll is due.

const (
	// pollRoundTrips is how many round trips a poll takes on a new connection: one each for TCP, TLS and HTTP.
	pollRoundTrips = 3

	// pollRetryDelay is the pause after a failed poll, since the next one may cost a lookup and a handshake. It is
	// well below the 5 s after which the leader closes an idle connection.
	pollRetryDelay = time.Second
)

// silenceDetector polls one leader, with one poll in flight.
type silenceDetector struct {
	interval time.Duration               // the pause between polls, and the minimum wait before an answer is late
	ask      func(context.Context) error // sends one poll
	late     chan struct{}               // signaled when the leader becomes silent

	silentSince atomic.Pointer[time.Time] // when the late poll began; nil unless the leader is silent
}

func newSilenceDetector(interval time.Duration, ask func(context.Context) error) *silenceDetector {
	return &silenceDetector{interval: interval, ask: ask, late: make(chan struct{}, 1)}
}

// run polls the leader until ctx ends.
func (d *silenceDetector) run(ctx context.Context) {
	var roundTrip time.Duration // the longest of the recent ones
	answered := false           // whether the previous poll has succeeded

	for ctx.Err() == nil {
		began := time.Now()
		done := make(chan error, 1)
		go func() { done <- d.ask(ctx) }()

		var overdue <-chan time.Time
		if answered {
			overdue = time.After(d.interval + pollRoundTrips*roundTrip)
		}

		var err error
		select {
		case err = <-done:
		case <-overdue:
			// sim:reached silence: the answer to a poll is late
			d.markSilent(began)
			err = <-done
			// sim:reached silence: the leader answers after all; if err == nil
			d.silentSince.Store(nil)
		}

		answered = err == nil
		if answered {
			roundTrip = max(time.Since(began), roundTrip*7/8) // a slow answer counts for half as much five polls later
			wait.Sleep(ctx, wait.UntilTick(d.interval))
		} else {
			// sim:reached silence: a poll fails; if ctx.Err() == nil
			wait.Sleep(ctx, pollRetryDelay)
		}
	}
}

func (d *silenceDetector) markSilent(since time.Time) {
	d.silentSince.Store(&since)
	select {
	case d.late <- struct{}{}:
	default:
	}
}
