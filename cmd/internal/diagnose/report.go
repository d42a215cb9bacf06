package diagnose

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/waitgraph"
)

// Report is a lock, and what is unusual about it.
type Report struct {
	Lock
	Fence     *Fence   `json:"fence" doc:"The fence of the lock's records. Null if it has not admitted a token yet."`
	LastRun   *Run     `json:"last_run,omitempty" doc:"The last run, if this is the lock of a scheduled job."`
	LastBreak *Break   `json:"last_break,omitempty" doc:"The last claim that was broken, or exceeded a time limit, in the past hour."`
	WhyStuck  string   `json:"why_stuck,omitempty" doc:"Why the lock is stuck. Absent if no cause is known, as with a holder that hangs."`
	Findings  []string `json:"findings" doc:"What may be wrong with the lock, and what to do about it. The wording may change."`
	Deadlock  []string `json:"deadlock" doc:"The owners of sessions that wait for each other in a cycle."`
}

// Break says who ended a claim, and why: an operator, or a holder that had reached one of its limits.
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
	if b, _ := breaks.Last(ctx, c, r.Name, r.Semaphore); b != nil {
		r.LastBreak = &Break{Token: b.Token, User: b.User, By: b.By, Reason: b.Reason}
	}
}

// Fence is the state of a lock's fence in the fenced key-value store.
type Fence struct {
	Token fencing.Token `json:"token" doc:"The highest token that the fence has admitted. Older ones are refused."`
	State string        `json:"state" enum:"claimed,closed" doc:"A break or a restore closes the fence, which then refuses this token too."`

	_ struct{} `nullable:"true"`
}

// Describe says which tokens the fenced key-value store refuses. f is nil if the store has no fence for the lock.
func (f *Fence) Describe() string {
	switch {
	case f == nil:
		return "has no token on record for this lock"
	case f.State == FenceClosed:
		return "refuses token " + f.Token.String() + " and older"
	}
	return "refuses tokens older than " + f.Token.String()
}

// OtherFences is the caveat that accompanies every statement about a fence after a break.
const OtherFences = "Fences in databases, Redis, files and services are not visible from here. " +
	"Each one accepts writes from a previous holder until a newer holder has used it. " +
	"A resource without a fence always accepts them."

// The states of a fence.
const (
	FenceClaimed = "claimed"
	FenceClosed  = "closed"
)

// Inspect reads a lock and finds out why it is not changing hands. If only its fence is invalid,
// that is one of the findings. If the lock has waiters, Inspect also reads all other locks that it may read.
// user is the name under which the requests are made, or empty if there is none.
func Inspect(ctx context.Context, c *core.Core, user, name string) (Report, error) {
	info, err := inspect.Lock(ctx, c, name)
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
		graph = r.readGraph(ctx, c, user)
	}

	contended := r.Lock.Contended()
	r.checkClaims(contended)
	r.checkFence()
	if contended {
		r.addChain(graph.chain(ctx, r.Holders))
		r.addOwnWaits(graph)
	}
	r.WhyStuck = graph.WhyStuck(ctx, r.Lock)
	return r, nil
}

// InspectSemaphore reads a semaphore. Its report has no fence.
func InspectSemaphore(ctx context.Context, c *core.Core, name string) (Report, error) {
	info, err := inspect.Semaphore(ctx, c, name)
	if err != nil {
		return Report{}, err
	}

	r := newReport(LockOf(info, Sessions(ctx, c, info.Holders, info.Waiters)))
	if info.Permits == 0 && len(info.Holders)+len(info.Waiters) > 0 {
		r.addf("The limit is missing or invalid, so no permits can be acquired. Once all claims have ended, the next caller sets it.")
	}

	r.readLastBreak(ctx, c)
	r.WhyStuck = NewGraph().WhyStuck(ctx, r.Lock)
	return r, nil
}

func newReport(l Lock) Report {
	return Report{Lock: l, Findings: []string{}, Deadlock: []string{}}
}

// readGraph returns the graph of the locks that the user may read. If that fails, it adds a finding and returns an empty graph.
func (r *Report) readGraph(ctx context.Context, c *core.Core, user string) *Graph {
	graph, err := readGraphUnder(ctx, c, "")
	if errors.Is(err, rpctypes.ErrPermissionDenied) {
		if prefixes, _ := GrantedPrefixes(ctx, c, user); len(prefixes) > 0 { // otherwise the refusal is reported
			graph, err = readGraphUnder(ctx, c, prefixes...)
		}
	}

	if err != nil {
		r.addf("The deadlock check was skipped because the other locks could not be read: %v", err)
		return NewGraph()
	}
	return graph
}

// readGraphUnder returns the graph of the locks under the prefixes, which must not overlap.
func readGraphUnder(ctx context.Context, c *core.Core, prefixes ...string) (*Graph, error) {
	graph := NewGraph()
	for _, prefix := range prefixes {
		for info, err := range inspect.Locks(ctx, c, prefix) {
			if err != nil {
				return nil, err
			}
			graph.Add(LockOf(info, nil))
		}
	}
	return graph, nil
}

func (r *Report) addf(format string, args ...any) {
	r.Findings = append(r.Findings, fmt.Sprintf(format, args...))
}

// checkClaims adds findings about the claims themselves.
func (r *Report) checkClaims(contended bool) {
	for _, h := range r.Holders {
		switch {
		case h.Lease == 0:
			r.addf("%s If it is no longer in use, run: %s", h.DescribeSession(), breakCommand(h))
		case h.State == Alive && h.Manual():
			r.addf("%s holds the lock manually, so it is not tied to a process. Reason: %s. "+
				"The lock expires in %d s unless it is renewed. To free it sooner, run: %s",
				h.Who(), Visible(h.Reason), h.Left, breakCommand(h, "--reason", "TEXT"))
		case h.Stale():
			r.addf("%s", h.DescribeSession())
		case contended:
			if h.Unchecked() || h.Token == r.Blocker().Token { // describe only one of the holders that are renewing
				r.addf("%s", h.DescribeSession())
			}
			if h.Limits() != "" {
				r.addf("%s is configured to give up the lock %s.", h.Who(), h.Limits())
			}
		}
	}

	if contended && len(r.Holders) > 0 {
		switch h := r.Blocker(); {
		case h.Lease == 0 || h.State == Ended || h.Manual(): // the finding above says what to do
		case len(r.Holders) == 1 || h.Stale():
			r.addf("Check on %s. If it is hung or dead, stop it and run: %s", h.Who(), breakCommand(h, "--reason", "TEXT"))
		default:
			r.addf("Check on the holders. If one is hung or dead, stop it and run: %s",
				shell.Command("break", []string{r.Name}, "--token", "N", "--reason", "TEXT"))
		}
	}

	for _, w := range r.Waiters {
		if w.Lease == 0 {
			r.addf("The waiting claim %s has no lease, so it never expires. If it is no longer in use, run: %s",
				Visible(w.Key), breakCommand(w))
		}
	}
}

// checkFence adds findings about a previous holder that may still write, and about a holder that the fence refuses.
func (r *Report) checkFence() {
	if r.LastBreak != nil || (r.Fence != nil && r.Fence.State == FenceClosed) {
		r.addf("A previous holder may still be running, so make sure that it has stopped. %s", OtherFences)
	}

	if r.Fence == nil || len(r.Holders) == 0 {
		return
	}
	token := r.Holders[0].Token
	if r.Fence.Token > token || (r.Fence.Token == token && r.Fence.State == FenceClosed) {
		r.addf("The fenced key-value store refuses reads and writes with the holder's token %v. "+
			"The holder must acquire the lock again.", token)
	}
}

// addChain adds findings about the other locks that the holders wait for.
func (r *Report) addChain(chain []waitgraph.Wait) {
	for _, link := range linksOf(chain) {
		r.addf("%s", link.Text)
	}

	cycle := waitgraph.CycleIn(chain)
	if len(cycle) == 0 {
		return
	}
	for _, w := range cycle {
		r.Deadlock = append(r.Deadlock, ClaimOf(w.Waiter).Who())
	}
	last := ClaimOf(cycle[len(cycle)-1].Holder)
	r.addf("These sessions are waiting for each other. %s To resolve it, run: %s", maybeDeadlock, breakCommand(last))
}

// addOwnWaits adds a finding if the holder's own session is waiting for the lock. The cluster cannot tell a session's
// tasks apart, but a deadlock between them needs at least two locks.
func (r *Report) addOwnWaits(graph *Graph) {
	if len(r.Holders) == 0 || len(r.Deadlock) > 0 {
		return
	}

	holder := r.Holders[0]
	switch own := graph.waits.OwnWaits(int64(holder.Lease)); {
	case !slices.Contains(own, r.Name):
	case len(own) == 1:
		r.addf("%s is also waiting for this lock. That is normal if its threads or tasks take turns.", holder.Who())
	default:
		r.Deadlock = append(r.Deadlock, holder.Who())
		r.addf("%s is waiting for locks that it holds itself: %s. "+
			"That is normal in a busy client, but a deadlock if the tokens stay the same and its threads or tasks nest them "+
			"in different orders.", holder.Who(), Visible(strings.Join(own[:min(len(own), maxReportedWaits)], ", ")))
	}
}

func breakCommand(c Claim, flags ...string) string {
	return shell.Command("break", []string{c.Lock}, append([]string{"--token", c.Token.String()}, flags...)...)
}
