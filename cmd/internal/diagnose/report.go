package diagnose

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/waitgraph"
)

// Report is a lock, and what is unusual about it.
type Report struct {
	Lock
	Fence     *Fence   `json:"fence" doc:"The fence of the lock's records. Null if it has not admitted a token yet."`
	LastRun   *Run     `json:"last_run,omitempty" doc:"The last run, if this is the lock of a scheduled job."`
	LastBreak *Break   `json:"last_break,omitempty" doc:"The last claim that was broken within an hour, or given up at a limit."`
	WhyStuck  string   `json:"why_stuck,omitempty" doc:"Why the lock is stuck, in one sentence. Absent if it is not."`
	Findings  []string `json:"findings" doc:"What may be wrong with the lock, and what to do about it. The wording may change."`
	Deadlock  []string `json:"deadlock" doc:"The owners of sessions that wait for each other in a cycle."`
}

// Break says who has ended a claim, and why: an operator, or a holder that had reached one of its limits.
type Break struct {
	Token  fencing.Token `json:"token" doc:"The token of the claim."`
	User   string        `json:"user,omitempty" doc:"The authenticated user who broke it."`
	By     string        `json:"by,omitempty" doc:"The name supplied by the client that broke it. It is not verified."`
	Reason string        `json:"reason,omitempty" doc:"Why it was broken."`
}

// String describes the break in one line that is safe to print.
func (b Break) String() string {
	return (&fencing.BrokenError{Token: b.Token, User: b.User, By: b.By, Reason: b.Reason}).Error()
}

// readLastBreak adds the last break, if there is one and it can be read.
func (r *Report) readLastBreak(ctx context.Context, c *core.Core) {
	if b, _ := c.LastBreak(ctx, r.Name, r.Semaphore); b != nil {
		r.LastBreak = &Break{Token: b.Token, User: b.User, By: b.By, Reason: b.Reason}
	}
}

// Fence is the state of a lock's fence in the fenced store.
type Fence struct {
	Token fencing.Token `json:"token" doc:"The highest token that the fence has admitted. Older ones are refused."`
	State string        `json:"state" enum:"claimed,closed" doc:"A break or a restore closes the fence, which then refuses this token too."`

	_ struct{} `nullable:"true"`
}

// The states of a fence.
const (
	FenceClaimed = "claimed"
	FenceClosed  = "closed"
)

// Inspect reads a lock and finds out why it does not change hands. If only its fence is invalid,
// that is one of the findings. If the lock has waiters, Inspect reads all other locks, too.
func Inspect(ctx context.Context, c *core.Core, name string) (Report, error) {
	info, err := c.Inspect(ctx, name)
	if err != nil && info.Name == "" {
		return Report{}, err
	}
	r := newReport(LockOf(info, Sessions(ctx, c, info.Holders, info.Waiters)))
	if err != nil {
		r.addf("%v", err)
	}
	switch {
	case info.FenceClosed:
		r.Fence = &Fence{Token: info.Fence, State: FenceClosed}
	case info.Fence != 0:
		r.Fence = &Fence{Token: info.Fence, State: FenceClaimed}
	}
	if info.LastRun != nil {
		r.LastRun = new(RunOf(*info.LastRun))
	}
	r.readLastBreak(ctx, c)
	graph := NewGraph()
	if len(r.Waiters) > 0 {
		graph = readGraph(ctx, c)
	}
	contended := r.Lock.Contended()
	r.checkClaims(contended)
	r.checkFence()
	if contended {
		r.addChain(graph.chain(ctx, r.Holders))
	}
	r.WhyStuck = graph.WhyStuck(ctx, r.Lock)
	return r, nil
}

// InspectSemaphore reads a semaphore. Its report has no fence.
func InspectSemaphore(ctx context.Context, c *core.Core, name string) (Report, error) {
	info, err := c.InspectSemaphore(ctx, name)
	if err != nil {
		return Report{}, err
	}
	r := newReport(SemaphoreOf(info, Sessions(ctx, c, info.Holders, info.Waiters)))
	if info.Limit == 0 && len(info.Holders)+len(info.Waiters) > 0 {
		r.addf("Its limit is missing or invalid, so nobody gets a permit. Set one with fencelock semaphore --limit.")
	}
	r.readLastBreak(ctx, c)
	r.WhyStuck = NewGraph().WhyStuck(ctx, r.Lock)
	return r, nil
}

func newReport(l Lock) Report {
	return Report{Lock: l, Findings: []string{}, Deadlock: []string{}}
}

// readGraph returns the graph of all locks, or an empty one if the user may not read them.
func readGraph(ctx context.Context, c *core.Core) *Graph {
	graph := NewGraph()
	for info, err := range c.List(ctx, "") {
		if err != nil {
			return NewGraph()
		}
		graph.Add(LockOf(info, nil))
	}
	return graph
}

func (r *Report) addf(format string, args ...any) {
	r.Findings = append(r.Findings, fmt.Sprintf(format, args...))
}

// checkClaims adds findings about the claims themselves.
func (r *Report) checkClaims(contended bool) {
	for _, h := range r.Holders {
		switch {
		case h.Lease == 0:
			r.addf("%s; if nobody uses it, run: %s", r.describeStale(h), breakCommand(h))
		case h.Stale():
			r.addf("%s", r.describeStale(h))
		case h.State == Alive && h.Manual():
			r.addf("%s holds the lock without a process, for %d s more unless it is renewed: %s; "+
				"to take it away, run: %s --reason TEXT",
				h.Who(), h.Left, Visible(h.Reason), breakCommand(h))
		case h.State == Alive && contended && h.Limits() != "":
			r.addf("%s is renewing its session, so its process is running; it gives the lock up %s", h.Who(), h.Limits())
		case h.State == Alive && contended:
			r.addf("%s is renewing its session, so its process is running; "+
				"others wait until it releases the lock, or somebody breaks it", h.Who())
		}
	}
	for _, w := range r.Waiters {
		if w.Lease == 0 {
			r.addf("the waiting claim %s has no lease, so it never expires; if nobody uses it, run: %s", Visible(w.Key), breakCommand(w))
		}
	}
}

// checkFence adds a finding if the fence refuses the holder.
func (r *Report) checkFence() {
	if r.Fence == nil || len(r.Holders) == 0 {
		return
	}
	token := r.Holders[0].Token
	if r.Fence.Token > token || r.Fence.Token == token && r.Fence.State == FenceClosed {
		r.addf("the fence is above the holder's token %v: its reads and writes in the fenced store are refused", token)
	}
}

// addChain adds findings about the other locks that the holders wait for.
func (r *Report) addChain(chain []waitgraph.Wait) {
	for _, w := range chain[:min(len(chain), maxReportedWaits)] {
		waiter, holder := ClaimOf(w.Waiter), ClaimOf(w.Holder)
		r.addf("%s waits for %s, which %s holds with token %v", waiter.Who(), Visible(waiter.Lock), holder.Who(), holder.Token)
	}
	cycle := waitgraph.CycleIn(chain)
	if len(cycle) == 0 {
		return
	}
	for _, w := range cycle {
		r.Deadlock = append(r.Deadlock, ClaimOf(w.Waiter).Who())
	}
	r.addf("these sessions wait for each other; %s; run: %s", maybeDeadlock, breakCommand(ClaimOf(cycle[len(cycle)-1].Holder)))
}

func breakCommand(c Claim) string {
	return fmt.Sprintf("fencelock break %s --token %v", Visible(c.Lock), c.Token)
}
