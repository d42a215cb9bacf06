package traffic

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Sim configures a process of the simulator. Such a process takes locks in more ways than a real
// one, since virtual time is cheap. A workload may be named several times in Config.Workloads, so
// that goroutines of one process compete for its lock.
type Sim struct {
	Pause   time.Duration // the longest pause between a task's acquisitions
	Updates int           // the percentage of acquisitions that use Update, on a counter, bank or set

	// Username makes the client pass its requests through the code that handles logins. It may be empty.
	Username string

	OverHTTP  int // the percentage of the other acquisitions that use the HTTP API
	Transport http.RoundTripper

	Revision func() int64 // returns the last revision that any member has applied
	Idle     func()       // called when all tasks have ended, before the client is closed
}

// Semaphore is the name of the semaphore.
const Semaphore = kvTarget + "/" + permits + "/0"

// Workloads that only the simulator has.
const (
	office  = "office"  // a counter behind an election, whose leader stays for several TTLs
	permits = "permits" // a semaphore
	job     = "job"     // a scheduled job, run with Once
	hangs   = "hangs"   // a counter whose holders have a limit on silence, and often reach it
)

// SimWorkloads returns the workloads of the simulator.
func SimWorkloads() []string { return append(history.AllWorkloads(), office, permits, job, hangs) }

// These percentages control behavior that occurs only in the simulator.
const (
	unawaitedRelease = 40 // holds that end with UnlockAsync instead of Unlock
	longPermit       = 15 // permits that are kept while several others come and go
	probing          = 10 // acquisitions that follow a probe
	leading          = 30 // election campaigns that use Lead
)

// chooseOther sometimes picks a kind of acquisition that only the simulator uses.
func (t *task) chooseOther() (w acquisition, ok bool) {
	w = t.waiting(longWait)
	switch n, workload := t.rand.IntN(100), history.Workload(t.lock); {
	case workload != "bank" && t.percent(t.cfg.Sim.OverHTTP): // httpHold has no Apply
		w = t.chooseHTTP(workload != office)
	case workload == permits && n < 15:
		w = t.permit(longWait, client.Options{Try: true})
		w.try = true
	case workload == permits:
	case workload == office:
		w.take = func(ctx context.Context) (handle, error) {
			return t.client.Acquire(ctx, t.lock, client.Options{Value: []byte(t.cfg.Client), Labels: keys.Election.Labels()})
		}
	case n < 7:
		w.mode, w.try = history.Shared, true
		w.take = func(ctx context.Context) (handle, error) {
			return t.client.AcquireShared(ctx, t.lock, client.Options{Try: true})
		}
	case n < 14:
		w.try = true
		w.take = func(ctx context.Context) (handle, error) { return t.client.TryLock(ctx, t.lock) }
	case n < 18:
		w.wait = t.upTo(2 * time.Millisecond) // the wait ends in the middle of a request
	case n < 30: // no other goroutine can take over a claim with these labels
		w.wait = t.upTo(2*t.cfg.Think + 5*time.Millisecond)
		opts := client.Options{Labels: map[string]string{"task": strconv.Itoa(t.number)}}
		w.take = func(ctx context.Context) (handle, error) { return t.client.Acquire(ctx, t.lock, opts) }
	case n < 41 && t.inPair():
		w = t.chooseLockAll(pair())
	case n < 55 && t.inPair():
		w.names = pair()
		w.take = func(ctx context.Context) (handle, error) {
			return recipe.LockAny(ctx, t.client, recipe.Pool{Names: pair()})
		}
	default:
		return w, false
	}
	return w, true
}

// stay keeps an office or a permit for so long that its lease has to be renewed.
func (h *hold) stay(ctx context.Context) {
	p := h.parts[0]
	if h.mode == history.Permit {
		stay := time.Second
		if h.crowded() {
			stay = crowdStay
		} else if h.percent(longPermit) {
			stay = 10 * time.Second
		}
		sleep(ctx, h.upTo(stay))
		return
	}

	if h.percent(50) { // no failed request makes it give up: only its deadline can end its term early
		term, cancel := context.WithTimeout(ctx, h.upTo(4*h.cfg.TTL))
		defer cancel()
		select {
		case <-term.Done():
		case <-p.own.Done():
		}
		return
	}

	for end := time.Now().Add(h.upTo(3 * h.cfg.TTL)); time.Now().Before(end) && !h.over && sleep(ctx, h.upTo(2*time.Second)); {
		p.count(ctx)
	}
}

func (t *task) permit(wait time.Duration, opts client.Options) acquisition {
	return acquisition{names: []string{t.lock}, mode: history.Permit, wait: wait, take: func(ctx context.Context) (handle, error) {
		return t.client.Semaphore(t.lock, history.Permits(t.lock)).Acquire(ctx, opts)
	}}
}

// probe presents a token that this task was not granted: the token of a random claim in the queue, or a made-up token.
func (t *task) probe(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	info, err := t.client.Inspect(ctx, t.lock)
	if err != nil {
		return
	}

	tokens := []fencing.Token{fencing.Token(t.cfg.Sim.Revision() + t.rand.Int64N(100))}
	for _, c := range slices.Concat(info.Holders, info.Waiters) {
		tokens = append(tokens, c.Token)
	}
	seq := fencing.Sequencer{Lock: t.lock, Token: tokens[t.rand.IntN(len(tokens))]}

	e := t.log.Call(history.Event{Kind: history.Probe, Lock: t.lock, Claim: int64(seq.Token)})
	records, err := t.client.KV(seq)
	if err == nil {
		err = records.Advance(ctx)
	}
	Settle(&e, err)
	t.log.Return(e)
}
