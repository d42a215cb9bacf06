package checks

import (
	"cmp"
	"slices"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// takeover is how long a partition may be without a live holder beyond a TTL.
const takeover = 2 * time.Second

// period is an interval of time.
type period struct{ from, to history.Time }

// without returns the parts of periods that do not overlap out.
func without(periods []period, out period) (rest []period) {
	for _, p := range periods {
		for _, part := range []period{{p.from, min(p.to, out.from)}, {max(p.from, out.to), p.to}} {
			if part.from < part.to {
				rest = append(rest, part)
			}
		}
	}
	return rest
}

func anyWorker(r *run) bool { return len(r.workers) > 0 }

// checkPartitions finds partitions that had no live holder while one worker was healthy throughout.
func checkPartitions(r *run, result *Result) {
	limit := time.Duration(float64(r.TTL)/(1-maxDrift)) + takeover
	for _, l := range r.locks {
		if l.workload != history.Partitions || l.name == history.Roster { // a break puts the roster into the history
			continue
		}

		busy := r.worked(l)
		for _, w := range r.workers {
			idle := r.healthy(w)
			result.Counted += len(idle)
			for _, p := range busy {
				idle = without(idle, p)
			}

			for _, p := range idle {
				if p.to.Sub(p.from) > limit {
					result.violate(p.from, l.name, "it had no live holder for %s, while %s was a healthy worker",
						seconds(p.to.Sub(p.from)), w.Client)
				}
			}
		}
	}
}

// healthy returns the periods in which a worker was in its group, and no fault affected it or the cluster.
//
// Other clients may be killed, paused or cut off, and lose their claims. But a client that keeps its session while
// its other requests fail affects every worker: nothing tells them that it cannot take its partitions.
func (r *run) healthy(w *op) []period {
	periods := []period{{w.Call, min(w.Return, cmp.Or(r.killed(w.Client, w.Call), history.Never))}}
	for i := range r.Faults {
		f := &r.Faults[i]
		if f.Kind == history.Compaction { // it hinders nobody
			continue
		}

		silences := hitsClients(f) && (f.Group == "process" || f.Kind == history.CutOff)
		if (hitsMembers(f) && f.Group != "lock") || victim(f, w.Client) || (!silences && f.Group != "lock") {
			periods = without(periods, period{f.Begin, r.recoveredAt(f)})
		}
	}
	return periods
}

// worked returns the periods in which a partition had a live holder or was in its back-off, and the moments at
// which a worker was struck while it took the partition.
func (r *run) worked(l *lock) (periods []period) {
	for _, grant := range l.grants {
		p := period{grant.Return, cmp.Or(r.killed(grant.Client, grant.Call), history.Never)}
		if end := cmp.Or(l.ends[holdOf(grant)], l.releases[holdOf(grant)]); end != nil {
			p.to = min(end.Call, max(grant.Deadline, end.Deadline))
		}
		periods = append(periods, period{p.from, max(p.from, p.to)})
	}

	failures := map[string]int{} // the number of failures per client
	for _, o := range l.failures {
		backoff := min(firstBackoff<<min(failures[o.Client], 10), longestBackoff)
		failures[o.Client]++
		periods = append(periods, period{o.Call, o.Call.Add(backoff * 3 / 2)}) // assume the maximum jitter
	}

	// A worker that has answered a roll call is expected to take its partitions. This can take a third of a TTL if the
	// previous holder used different sessions for its partitions and its group membership.
	for _, f := range r.Faults {
		if slices.ContainsFunc(r.Store.Claims, func(c history.Claim) bool {
			taking := c.Lock == l.name || c.Lock == history.Roster
			return taking && victim(&f, c.Owner) && c.From.Sub(f.Begin) < time.Second && f.Begin.Sub(c.From) < r.TTL/3
		}) {
			periods = append(periods, period{f.Begin, f.Begin})
		}
	}
	return periods
}

// The back-off of a partition whose function fails, as package recipe documents it.
const (
	firstBackoff   = time.Second
	longestBackoff = 30 * time.Second
)
