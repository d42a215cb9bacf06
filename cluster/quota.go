package cluster

import (
	"errors"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/cluster/internal/staging"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/input"
)

// Each member compares its own database with its own quota, but the alarm that it raises stops all of them. Even a
// learner raises it, while it catches up. So a member without data checks its quota before etcd starts, and before it
// records anything that would bind its next start:
//
//   - A member that joins needs at least the lowest quota of the running members. It then lowers no limit, and it can
//     still replace a dead member in a full store, or while the quota is being raised on one member after another.
//   - A member with a restored snapshot needs more than the size of that data.
//
// Two kinds of start are never refused. The cluster may need a restart for its majority, and restarts are how a quota
// is changed. The members of a new, empty cluster have nothing to stop yet. "fencelock status" shows if quotas differ.

// checkJoiningQuota returns an error if the member's quota is below all quotas of the running members. It ignores those
// that are 0: older releases report their quota on the client port, but not on the peer port.
func (m *Member) checkJoiningQuota(running []int64) error {
	known := slices.DeleteFunc(slices.Clone(running), func(quota int64) bool { return quota <= 0 })
	if len(known) == 0 {
		m.log.Warn(`the running members do not report their quota; check with "fencelock status" that this member's is not lower`)
		return nil
	}

	if lowest := slices.Min(known); m.cfg.Quota < lowest {
		return fmt.Errorf("its quota is %s, but the members that report theirs have at least %s, so it could stop the whole cluster; "+
			"start it with %s", input.SizeText(m.cfg.Quota), input.SizeText(lowest), quotaSetting(lowest))
	}
	return nil
}

// checkSurveyedQuota is checkJoiningQuota for a member that has asked at the client ports.
func (m *Member) checkSurveyedQuota(members []admin.State) error {
	var running []int64
	var failures []error
	for _, s := range members {
		if s.Reachable {
			running = append(running, s.Quota)
		}
		failures = append(failures, s.Err)
	}

	if len(running) == 0 {
		return errors.Join(errors.New("no member has reported its quota; repeat this command"), errors.Join(failures...))
	}
	return m.checkJoiningQuota(running)
}

// checkRestoredQuota returns an error if the restored snapshot in the member's directory would fill its store. The quota
// that it asks for leaves as much room as "fencelock alarm clear" does.
//
// "snapshot restore" cannot check this, because it usually runs without the member's settings.
func (m *Member) checkRestoredQuota() error {
	size := staging.Size(m.dir.Path())
	if size < m.cfg.Quota {
		return nil
	}

	const mib = 1 << 20
	needed := (int64(float64(size)/(1-admin.MinFree))/mib + 1) * mib
	return fmt.Errorf("its quota is %s, but the restored data takes %.1f MiB, so no lock could be acquired; "+
		"start every member with at least %s", input.SizeText(m.cfg.Quota), float64(size)/mib, quotaSetting(needed))
}

// quotaSetting names the variable too, which is how systemd and containers pass settings.
func quotaSetting(quota int64) string {
	return fmt.Sprintf("--quota %s (FENCELOCK_SERVER_QUOTA=%[1]s)", input.SizeText(quota))
}
