package traffic

import (
	"context"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const (
	hanging = 30 // the percentage of the writes before which a holder with a limit hangs

	// longHang bounds how long a holder hangs beyond its limit. The checks notice if a successor has to wait that long.
	longHang = 6 * time.Second
)

// holdAndHang takes a lock with a limit on silence, and counts, often for longer than that limit. Now and then it hangs between
// a read and the dependent write. It ignores the lock's context, and writes when it wakes up.
func (t *task) holdAndHang(ctx context.Context) {
	w := acquisition{names: []string{t.lock}, wait: longWait, try: t.percent(10), maxSilence: time.Second + t.upTo(time.Second/2)}
	if t.percent(50) { // the late write is not refused by its handle, and so reaches the fence
		w.mode = history.Bare
	}
	w.take = func(ctx context.Context) (handle, error) {
		return t.client.Acquire(ctx, t.lock, client.Options{Try: w.try, MaxSilence: w.maxSilence})
	}

	h := t.acquire(ctx, w)
	if h == nil {
		sleep(ctx, t.upTo(failureBackoff))
		return
	}
	defer h.release()

	for n := t.rand.IntN(4); n >= 0 && !h.over && ctx.Err() == nil; n-- {
		p := h.parts[0]
		now, ok := p.read("n")
		if !ok {
			return
		}

		pause := t.upTo(w.maxSilence)
		if t.percent(hanging) { // some wake up while the lock is being given up
			pause = w.maxSilence + t.upTo([]time.Duration{5 * time.Millisecond, longHang}[t.rand.IntN(2)])
		}
		sleep(ctx, pause)
		// sim:reached limits: a holder wakes up, and writes with its old token;
		// if w.mode == history.Bare && p.own.Context().Err() != nil
		p.write("n", now.number+1, now)
	}
}
