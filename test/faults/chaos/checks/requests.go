package checks

import (
	"slices"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

func anyRequest(r *run) bool { return r.any(func(l *lock) bool { return len(l.requests) > 0 }) }

// checkRequests looks at the attempts that ended while their ID must have been remembered. They must agree on the result,
// and no transfer but the result's may have been applied.
func checkRequests(r *run, result *Result) {
	applied := r.appliedWrites()
	kept := time.Duration(float64(history.Remembered) / (1 + r.Drift)) // the members count it on their own clocks
	for _, l := range r.locks {
		first := map[string]*op{}   // the first attempt with each ID
		outcome := map[string]*op{} // the first that was answered
		var remembered []*op
		for _, o := range l.requests {
			if first[o.Key] == nil {
				first[o.Key] = o
			}
			began := first[o.Key].Call
			if o.Return > began.Add(kept) || r.rolledBack(l.target, began, o.Return) {
				continue
			}

			remembered = append(remembered, o)
			if outcome[o.Key] == nil && acknowledged(o) {
				outcome[o.Key] = o
			}
		}

		for _, o := range remembered {
			result.Counted++
			told := outcome[o.Key]
			if told == nil {
				continue
			}
			if acknowledged(o) && o.Seen != told.Seen {
				result.violate(o.Return, l.name, "%s got the result %q for request %s, and %s got %q",
					o.Name(), o.Seen, o.Key, told.Name(), told.Seen)
			}
			if i := slices.IndexFunc(o.Items, func(w string) bool { return applied[w] && w != told.Seen }); i >= 0 {
				result.violate(o.Return, l.name, "%s was applied for request %s, whose result is %q", o.Items[i], o.Key, told.Seen)
			}
		}
	}
}

// appliedWrites returns the identities that were acknowledged or read.
func (r *run) appliedWrites() map[string]bool {
	applied := map[string]bool{}
	for _, l := range r.locks {
		for _, o := range filter(l.data, acknowledged) {
			applied[seen(o)] = true
		}
	}
	return applied
}
