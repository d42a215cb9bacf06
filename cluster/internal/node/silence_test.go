package node

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSilence(t *testing.T) {
	const ms = time.Millisecond
	type exchange struct {
		answer     time.Duration
		err        error
		wantSilent bool
	}
	quick := exchange{answer: ms}
	stall := exchange{answer: 600 * ms, wantSilent: true}
	distant := exchange{answer: 200 * ms}
	calm := slices.Repeat([]exchange{quick}, 12)

	for name, script := range map[string][]exchange{
		"a quick leader":     {quick, quick, {answer: 100 * ms}},
		"a late answer":      {quick, {answer: 104 * ms, wantSilent: true}},
		"a distant leader":   slices.Repeat([]exchange{distant}, 50),
		"a distant one hung": {distant, {answer: time.Second, wantSilent: true}},
		"a new connection":   {distant, {answer: 3 * distant.answer}},
		"no connection":      {quick, {err: net.ErrClosed}, {answer: time.Second, err: net.ErrClosed}, quick, stall},
		"a busy leader":      {quick, stall, quick, {answer: 600 * ms}},
		"a second stall":     slices.Concat([]exchange{quick, stall}, calm, []exchange{stall}),
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			polls := 0
			var d *silenceDetector
			d = newSilenceDetector(100*ms, func(context.Context) error {
				e := script[polls]
				polls++
				if polls == len(script) {
					cancel()
				}

				time.Sleep(e.answer)
				silent, signaled := d.silentSince.Load() != nil, len(d.late) > 0
				if silent != e.wantSilent || signaled != e.wantSilent {
					t.Errorf("%s, poll %d: got silent %t and a signal %t, want %t",
						name, polls, silent, signaled, e.wantSilent)
				}
				if signaled {
					<-d.late
				}
				return e.err
			})
			d.run(ctx)
		})
	}
}
