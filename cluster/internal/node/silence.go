package node

import (
	"context"
	"net/http/httptrace"
	"sync/atomic"
	"time"

	"github.com/fencelock/fencelock/internal/wait"
)

// A leader that hangs, or whose machine dies, closes no connections. Its heartbeats stop, but they also stop while its
// disk is slow. So a follower sends it a poll at every heartbeat, which it answers from memory. The polls also keep a
// connection open for the renewals that the follower forwards.
//
// Only one thing counts as silence: a poll that was sent on an open connection, and whose answer is much later than the
// recent ones. A distant or busy leader is therefore not silent, and neither is one that cannot be polled at all, for
// example because a name server fails or a certificate has expired.

// silenceDetector polls one leader, with one poll in flight.
type silenceDetector struct {
	interval time.Duration               // the pause between polls, and the least time that an answer may take
	ask      func(context.Context) error // makes the HTTP request
	late     chan struct{}               // signaled when the leader becomes silent

	roundTrip time.Duration // the longest of the recent ones; 0 until the first answer

	silentSince atomic.Pointer[time.Time] // when the late poll was sent; nil unless the leader is silent
}

// retryIntervals is the length of the pause after a failed poll, since the next one costs a lookup and a handshake.
const retryIntervals = 10

func newSilenceDetector(interval time.Duration, ask func(context.Context) error) *silenceDetector {
	return &silenceDetector{interval: interval, ask: ask, late: make(chan struct{}, 1)}
}

// run polls the leader until ctx ends.
func (d *silenceDetector) run(ctx context.Context) {
	for ctx.Err() == nil {
		pause := d.interval
		if d.poll(ctx) != nil {
			pause *= retryIntervals
		}
		wait.Sleep(ctx, pause)
	}
}

// poll asks the leader once, and marks it as silent for as long as the answer is late.
func (d *silenceDetector) poll(ctx context.Context) error {
	defer d.silentSince.Store(nil)

	connected := make(chan time.Time)
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected <- time.Now() }}
	done := make(chan error)
	go func() { done <- d.ask(httptrace.WithClientTrace(ctx, trace)) }()

	var sent time.Time
	var overdue <-chan time.Time
	for {
		select {
		case sent = <-connected:
			if d.roundTrip > 0 {
				overdue = time.After(d.interval + 2*d.roundTrip)
			}
		case <-overdue:
			d.silentSince.Store(new(sent))
			select {
			case d.late <- struct{}{}:
			default:
			}
		case err := <-done:
			if err == nil {
				// A slow answer counts for half as much five polls later.
				d.roundTrip = max(time.Since(sent), d.roundTrip*7/8, time.Nanosecond)
			}
			return err
		}
	}
}
