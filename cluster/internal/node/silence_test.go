package node

import (
	"context"
	"net"
	"net/http/httptrace"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilence(t *testing.T) {
	const ms = time.Millisecond
	type exchange struct {
		dial, answer time.Duration
		fails        bool
		wantSilent   bool
	}
	quick := exchange{answer: ms}
	stall := exchange{answer: 600 * ms, wantSilent: true}

	for name, script := range map[string][]exchange{
		"a quick leader":     {quick, quick, {answer: 100 * ms}},
		"a late answer":      {quick, {answer: 103 * ms, wantSilent: true}},
		"a distant leader":   slices.Repeat([]exchange{{answer: 400 * ms}}, 50),
		"a distant one hung": {{answer: 200 * ms}, stall},
		"a slow connection":  {quick, {dial: time.Second, answer: ms}, stall},
		"no connection":      {quick, {dial: time.Second, fails: true}, stall},
		"a busy leader":      {quick, stall, quick, {answer: 600 * ms}},
		"a second stall":     slices.Concat([]exchange{quick, stall}, slices.Repeat([]exchange{quick}, 10), []exchange{stall}),
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			polls := 0
			var d *silenceDetector
			d = newSilenceDetector(100*ms, func(ctx context.Context) (err error) {
				e := script[polls]
				polls++
				if polls == len(script) {
					cancel()
				}

				time.Sleep(e.dial)
				if e.fails {
					err = net.ErrClosed
				} else {
					httptrace.ContextClientTrace(ctx).GotConn(httptrace.GotConnInfo{})
					time.Sleep(e.answer)
				}

				silent, signaled := d.silentSince.Load() != nil, len(d.late) > 0
				if silent != e.wantSilent || signaled != e.wantSilent {
					t.Errorf("%s, poll %d: got silent %t and a signal %t, want %t", name, polls, silent, signaled, e.wantSilent)
				}
				if signaled {
					<-d.late
				}
				return err
			})
			d.run(ctx)
		})
	}
}
