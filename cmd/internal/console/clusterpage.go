package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/shell"
)

// clusterPage is the data for the page about the cluster. Problems come first.
type clusterPage struct {
	Headline, Subline string
	Problems          []problem
	Members           []member
	Surveyed          string // when the members were queried
	Tolerance         string // how many more members may fail; "" in an outage
}

// problem is something that is wrong, and how to fix it.
type problem struct {
	Summary, Impact string
	Steps           []step
}

// step is an action that helps to resolve a problem.
type step struct{ Advice, Command string }

func newClusterPage(_ *viewer, s *snapshot, f *frame) error {
	p := &clusterPage{Members: s.members, Problems: problems(s), Surveyed: clock(s.surveyed, s.at)}
	f.Template = "cluster"
	f.Title = "Cluster"
	f.Page = p

	if !s.outage && len(s.members) > 0 {
		p.Tolerance = tolerance(s.members)
	}

	p.Headline = "The cluster has a quorum."
	switch {
	case len(p.Problems) > 0:
		p.Headline = p.Problems[0].Summary + "."
		if more := len(p.Problems) - 1; more > 0 {
			p.Subline = count(more, "more problem is", "more problems are") + " listed below."
		}
	case len(p.Members) == 0:
		p.Subline = "The members could not be queried. Try fencelock status."
	case slices.ContainsFunc(s.members, member.unasked):
		p.Subline = "The state of the other members is not known."
	}
	return nil
}

// tolerance says how many more members the cluster can lose, or why that is not known.
func tolerance(members []member) string {
	v := countVoters(members)
	if v.Available+v.Unknown <= v.All/2 { // an outage takes longer to notice than a member that is down
		return "The cluster may have just lost its quorum. Run fencelock status to check."
	}
	if !slices.ContainsFunc(members, member.unasked) {
		return v.Tolerance()
	}

	unknown := "Because you logged in with a certificate, this console cannot ask the other members for their state or version. " +
		"A member that accepts connections may still be hung. Run fencelock status to check them."
	if slices.ContainsFunc(members, func(m member) bool { return auth.Refused(m.Err) }) {
		unknown = "Some members refuse to report their state to your login. Run fencelock status to check them."
	}
	if v.Available <= v.All/2+1 { // no member can be spared, even if all that accept connections are healthy
		return "Assume that losing one more member would stop the cluster. " + unknown
	}
	return unknown
}

// countVoters counts the voting members by what is known about them.
func countVoters(members []member) diagnose.Voters {
	var v diagnose.Voters
	for _, m := range members {
		if m.Learner {
			continue
		}

		v.All++
		switch {
		case !m.Troubled():
			v.Available++
		case !m.Up && !m.Down():
			v.Unknown++
		}
	}
	return v
}

// problems returns what is wrong with the cluster, the worst first.
func problems(s *snapshot) []problem {
	var list []problem
	if s.outage {
		list = append(list, outageProblem(s.members))
	}

	if corrupt := alarmed(s.members, etcdserverpb.AlarmType_CORRUPT); len(corrupt) > 0 && !s.outage {
		list = append(list, problem{
			Summary: "The data on " + strings.Join(corrupt, ", ") + " differs from the other members’",
			Impact:  "Until this is fixed, no lock can be acquired.",
			Steps:   []step{{"Start all members. Replace any member that then stops or is named here.", "fencelock member replace --help"}},
		})
	}

	// A low quota may be why the store is full, so it comes before the advice to purge.
	raised := alarmed(s.members, etcdserverpb.AlarmType_NOSPACE)
	full := len(raised) > 0
	if full {
		list = append(list, quotaProblems(s.members, true)...)
		list = append(list, problem{
			Summary: "The store is full: no lock can be acquired",
			Impact: "The quota was reached on " + strings.Join(raised, ", ") + ". " +
				"Records cannot be written either. Holders can still renew and release their locks.",
			Steps: fullStoreSteps(s.members),
		})
	}

	var nearlyFull []string
	for _, m := range s.members {
		if m.Troubled() && !s.outage {
			list = append(list, memberProblem(m, s.members))
		}
		if m.ExpiresSoon() {
			list = append(list, certificateProblem(m, s.at))
		}
		if m.DiskLow() {
			list = append(list, diskProblem(m))
		}
		if m.Quota > 0 && m.DBSize*100/m.Quota >= 80 {
			nearlyFull = append(nearlyFull, m.Name)
		}
	}

	if !full {
		list = append(list, quotaProblems(s.members, false)...)
	}
	if len(nearlyFull) > 0 && !full {
		list = append(list, problem{
			Summary: "The store on " + strings.Join(nearlyFull, ", ") + " is nearly full",
			Impact:  "While a store is full, no lock can be acquired.",
			Steps: []step{{
				"Purge what you no longer need and run fencelock alarm clear, or give the members a larger --quota.",
				"fencelock store usage",
			}},
		})
	}

	return append(list, versionProblems(s.members)...)
}

// fullStoreSteps says how to end the NOSPACE alarm.
func fullStoreSteps(members []member) []step {
	const purge = "purge what you no longer need, or give the members a larger --quota. Then run fencelock alarm clear."
	if !anyHasRoom(members) {
		return []step{{capitalize(purge), "fencelock store usage"}}
	}
	return []step{
		{"The data fits at least one member’s quota. Check that all members are running, and have the same quota.", "fencelock status"},
		{"Then clear the alarm.", "fencelock alarm clear"},
		{"Only if that finds too little room, " + purge, "fencelock store usage"},
	}
}

// anyHasRoom reports whether the data fits the quota of a member that has answered. All members have the same data, so nothing
// may need to be purged: the alarm may come from a quota that has since been raised, or that the viewer cannot see.
func anyHasRoom(members []member) bool {
	return slices.ContainsFunc(members, func(m member) bool {
		return m.Quota > 0 && float64(m.DBInUse) <= (1-admin.MinFree)*float64(m.Quota)
	})
}

// quotaProblems returns a problem if the members that have answered have different quotas.
func quotaProblems(members []member, full bool) []problem {
	quotas := admin.DifferentQuotas(statesOf(members))
	if quotas == "" {
		return nil
	}

	p := problem{
		Summary: "The members’ quotas differ: " + quotas,
		Impact:  "The lowest quota limits the whole cluster.",
		Steps:   []step{{"Raise --quota where it is lower, and restart those members one at a time.", "fencelock status"}},
	}
	if full {
		p.Summary = "No lock can be acquired, and the members’ quotas differ: " + quotas
		p.Impact += " The store is full."
		p.Steps = append(p.Steps, step{"Then clear the alarm. You may not need to purge anything.", "fencelock alarm clear"})
	}
	return []problem{p}
}

// diskProblem describes a member whose disk is nearly full.
func diskProblem(m member) problem {
	wanted := m.DiskWanted()>>20 + 1
	return problem{
		Summary: "The disk of " + m.String() + " is nearly full",
		Impact:  fmt.Sprintf("It has %d MiB free. The member exits if that runs out.", *m.DiskFree>>20),
		Steps: []step{{
			fmt.Sprintf("Delete other files from the volume of its data directory, or enlarge it, until %d MiB are free.", wanted),
			"fencelock status",
		}},
	}
}

// certificateProblem describes a member whose certificate has expired, or is about to.
func certificateProblem(m member, now time.Time) problem {
	expires := " expires on "
	if m.Expires.Before(now) {
		expires = " expired on "
	}

	return problem{
		Summary: m.Name + "’s certificate" + expires + m.Expires.Format("2 January"),
		Impact:  "Clients cannot connect to a member whose certificate has expired.",
		Steps:   []step{{"Replace the certificate. The member reloads it automatically.", "fencelock cert create --help"}},
	}
}

// versionProblems returns a problem if the members that have answered run different versions.
func versionProblems(members []member) []problem {
	versions := admin.Versions(statesOf(members))
	if len(versions) < 2 {
		return nil
	}
	return []problem{{
		Summary: "The members run different versions of fencelock",
		Impact: "This is expected during an upgrade, or if one untagged version was built for different platforms. " +
			"The versions are: " + strings.Join(versions, ", ") + ".",
		Steps: []step{{"If you are upgrading, finish the upgrade or roll it back, one member at a time.", "fencelock status"}},
	}}
}

// outageProblem explains why the locks cannot be read. It never suggests changing the membership,
// because that too requires a quorum.
func outageProblem(members []member) problem {
	all, up := voters(members)
	var silent []string
	down := 0
	for _, m := range members {
		if !m.Up && !m.Learner {
			silent = append(silent, m.String())
		}
		if m.Down() && !m.Learner {
			down++
		}
	}

	const stopped = "No lock can be acquired, renewed or released. Running clients treat their locks as lost when their TTL runs out."
	restore := step{
		"As a last resort, and only if a majority of the members have permanently lost their disks, " +
			"stop the others and restore the latest snapshot on all hosts, or one saved from a survivor's data directory. " +
			"Members cannot be replaced without a quorum.",
		"fencelock snapshot restore --help",
	}

	switch {
	case up == 0:
		return problem{
			Summary: "No member is responding",
			Impact:  "Either all members are down, or this console is cut off from them.",
			Steps:   []step{{"Check from another host. If members are down, start them with their usual commands.", "fencelock status"}},
		}

	case slices.ContainsFunc(members, func(m member) bool { return m.LeaderID != 0 }):
		return problem{
			Summary: "This console cannot read the locks",
			Impact: "A member still reports a leader, so other clients may be unaffected. " +
				"It is also possible that the quorum was just lost, or that this console’s member is overloaded or disconnected.",
			Steps: []step{{"Check all members, or open another member’s console.", "fencelock status"}},
		}

	case up > all/2 && slices.ContainsFunc(members, member.unasked):
		return problem{
			Summary: "This console cannot read the locks",
			Impact:  "This console’s member has no leader. Other members accept connections, but they may or may not have a quorum.",
			Steps:   []step{{"Check all members, or open another member’s console.", "fencelock status"}},
		}

	case up <= all/2 && all-up-down > all/2:
		return problem{
			Summary: fmt.Sprintf("No quorum here: %d of %d members %s, and %d are needed", up, all, responding(up), all/2+1),
			Impact: "If the others are down, no lock can be acquired, renewed or released. " +
				"They may also be running with a quorum of their own, out of this console’s reach.",
			Steps: []step{
				{"Check " + strings.Join(silent, " and ") + " on their own hosts. Start them, or repair the network.", "fencelock status"},
				restore,
			},
		}

	case up <= all/2:
		return problem{
			Summary: fmt.Sprintf("No quorum: %d of %d members %s, and %d are needed", up, all, responding(up), all/2+1),
			Impact:  stopped,
			Steps: []step{
				{"Start " + strings.Join(silent, " and ") + " with the usual commands and data, or repair the network.", ""},
				restore,
			},
		}
	}

	return problem{
		Summary: "No quorum: the members have no leader",
		Impact:  stopped,
		Steps:   []step{{"An election takes a few seconds. If this persists, repair the network between the members.", "fencelock status"}},
	}
}

func responding(members int) string {
	if members == 1 {
		return "is responding"
	}
	return "are responding"
}

// memberProblem describes a member that does not answer or has no leader, in a cluster that is otherwise working.
func memberProblem(m member, members []member) problem {
	p := problem{
		Summary: m.String() + " is down",
		Impact:  "Its address refuses connections.",
		Steps:   []step{{"Start it with its usual command.", ""}},
	}

	switch all, up := voters(members); {
	case m.Up:
		p.Summary = m.String() + " has no leader"
		p.Impact = "It cannot serve lock requests. Unless an election is in progress, it is probably cut off from the other members."
		p.Steps = []step{{"Check the network between the members.", "fencelock status"}}

	case m.Name == "":
		p.Summary = "The new member at " + strings.Join(m.Peers, ",") + " has not joined yet"
		p.Impact = "It was added to the cluster, but either it has not been started or it cannot reach the other members."
		p.Steps = []step{
			{"Start it with an empty data directory. If it replaces a member at the same address, start it as usual, " +
				"for example by restarting its systemd unit. Otherwise, use the command that was printed when it was added.", ""},
			{"If you no longer want it, remove it.", "fencelock member remove " + m.Hex()},
		}

	case !m.Down():
		p.Summary = m.String() + " cannot be reached from here"
		p.Impact = "Treat it as down until you have checked. It may have crashed or hung, or there may be a network problem."
		p.Steps = []step{
			{"Check it on its own host, and restart it if it is not responding there.", "fencelock status"},
			{"If it responds at another address, as in a container network, start a separate console with the addresses that work.",
				"fencelock console --endpoints ADDRESS,ADDRESS,…"},
		}

	case m.Learner:
		p.Impact = "Its address refuses connections. It is a learner, so the quorum does not depend on it."

	case up > all/2: // otherwise the quorum has just been lost, or only this console is cut off
		p.Steps = append(p.Steps, step{"Replace it only if its disk is lost.", shell.Command("member replace", []string{m.Name})})
	}
	return p
}
