package checks

import (
	"slices"
	"strings"
	"time"
)

// withoutProgress is a part of the error of a holder that has reached its limit on silence.
const withoutProgress = "without progress"

func limited(grant *op) bool { return grant.MaxSilence > 0 }

func anyLimited(r *run) bool {
	return r.any(func(l *lock) bool { return slices.ContainsFunc(l.grants, limited) })
}

// gaveUp reports whether a loss, which may be nil, is due to the holder's own limit on silence.
func gaveUp(grant, loss *op) bool {
	return grant != nil && limited(grant) && loss != nil && strings.Contains(loss.Reason, withoutProgress)
}

// checkSilentHolders examines when holders with a limit on silence give up their claims. checkUnusedClaims shows that
// the next holder then starts, and checkHoldersOnly shows that late writes are refused.
func checkSilentHolders(r *run, result *Result) {
	for _, l := range r.locks {
		tenures := r.tenures(l.name)
		for _, grant := range filter(l.grants, limited) {
			result.Counted++
			loss, claim := l.ends[holdOf(grant)], tenures[grant.Claim]
			shortest := time.Duration(float64(grant.MaxSilence)/(1+maxDrift)) - time.Millisecond
			longest := time.Duration(float64(grant.MaxSilence) / (1 - maxDrift))

			last := grant // the holder's last operation within the limit
			for _, o := range l.data {
				inTime := o.Return <= last.Return.Add(longest) && (loss == nil || o.Return < loss.Call)
				if holdOf(o) == holdOf(grant) && o.Write() && acknowledged(o) && inTime {
					last = o
				}
			}

			hindrance := hinders(grant.Client)
			if gaveUp(grant, loss) && loss.Call.Sub(last.Return) < shortest && !r.recovering(last.Return, loss.Call, hindrance) {
				result.violate(loss.Call, l.name, "%s gave up its lock %s after %s, but its limit is %s",
					grant.Name(), seconds(loss.Call.Sub(last.Return)), last.Name(), seconds(grant.MaxSilence))
			}

			due := last.Return.Add(longest)
			if claim.Until > r.afterFaults(due, maxIdleTime, hindrance).Add(maxIdleTime) {
				result.violate(due, l.name, "%s kept claim %d, although it had been silent since %s, and its limit is %s",
					grant.Name(), claim.Token, last.Name(), seconds(grant.MaxSilence))
			}
		}
	}
}
