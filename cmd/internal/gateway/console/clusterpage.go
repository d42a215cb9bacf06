package console

import (
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/internal/admin"
)

// clusterPage is the data for the page about the cluster. Problems come first.
type clusterPage struct {
	Headline, Subline string
	Problems          []problem
	Members           []member
}

// problem is something that is wrong, and how to fix it.
type problem struct {
	Summary, Impact string
	Steps           []step
}

// step is something to do about a problem.
type step struct{ Advice, Command string }

func newClusterPage(_ *viewer, s *snapshot, f *frame) error {
	p := &clusterPage{Members: s.members, Problems: problems(s)}
	f.Template = "cluster"
	f.Title = "Cluster"
	f.Page = p

	p.Headline = "The cluster is healthy."
	voting, _ := voters(p.Members)
	switch spare := (voting - 1) / 2; {
	case len(p.Problems) > 0:
		p.Headline = p.Problems[0].Summary + "."
		if more := len(p.Problems) - 1; more > 0 {
			p.Subline = count(more, "more problem is", "more problems are") + " below."
		}
	case len(p.Members) == 0:
		p.Headline = "The cluster is reachable."
		p.Subline = "The state of its members is not available here: see fencelock status."
	case spare == 0:
		p.Subline = "It has no member to spare: if one fails, locking stops."
	default:
		p.Subline = fmt.Sprintf("It can lose %d of its %d voting members and keep working.", spare, voting)
	}
	return nil
}

// problems returns what is wrong with the cluster, the worst first.
func problems(s *snapshot) []problem {
	var list []problem
	if s.outage {
		list = append(list, outageProblem(s.members))
	}
	if corrupt := alarmed(s.members, etcdserverpb.AlarmType_CORRUPT); len(corrupt) > 0 && !s.outage {
		list = append(list, problem{
			Summary: "The data of " + strings.Join(corrupt, ", ") + " differs from the other members’",
			Impact:  "Until this is fixed, no lock can be taken.",
			Steps:   []step{{"Start all members, and replace any that stops or is named here.", "fencelock member replace --help"}},
		})
	}
	full := len(alarmed(s.members, etcdserverpb.AlarmType_NOSPACE)) > 0
	if full {
		list = append(list, problem{
			Summary: "The store is full: no lock can be taken",
			Impact:  "No record can be written either. Holders can still renew and release their locks.",
			Steps: []step{{
				"Purge what you no longer need, or give the members a larger --quota. Then run fencelock alarm clear.",
				"fencelock store usage",
			}},
		})
	}
	var nearlyFull []string
	for _, m := range s.members {
		if m.Troubled() && !s.outage {
			list = append(list, memberProblem(m, s.members))
		}
		if m.ExpiresSoon() {
			list = append(list, problem{
				Summary: "The certificate of " + m.Name + " expires on " + m.Expires.Format("2 January"),
				Impact:  "After that, nobody can connect to it.",
				Steps:   []step{{"Replace the certificate. The member reloads it automatically.", "fencelock cert create --help"}},
			})
		}
		if m.Quota > 0 && m.DBSize*100/m.Quota >= 80 {
			nearlyFull = append(nearlyFull, m.Name)
		}
	}
	if len(nearlyFull) > 0 && !full {
		list = append(list, problem{
			Summary: "The store of " + strings.Join(nearlyFull, ", ") + " is nearly full",
			Impact:  "While a store is full, no lock can be taken.",
			Steps: []step{{
				"Purge what you no longer need, then run fencelock alarm clear; or give the members a larger --quota.",
				"fencelock store usage",
			}},
		})
	}
	return append(list, versionProblems(s.members)...)
}

// versionProblems returns a problem if the members that have answered run different versions.
func versionProblems(members []member) []problem {
	var states []admin.State
	for _, m := range members {
		states = append(states, m.State)
	}
	versions := admin.Versions(states)
	if len(versions) < 2 {
		return nil
	}
	return []problem{{
		Summary: "The members run different versions of fencelock",
		Impact:  "This is expected only during an upgrade. The versions are: " + strings.Join(versions, ", ") + ".",
		Steps:   []step{{"Finish the upgrade or roll it back, one member at a time.", "fencelock status"}},
	}}
}

// outageProblem explains why the locks cannot be read. It never advises a change of members, which
// needs a quorum itself.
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
	const stopped = "No lock can be taken, renewed or released. Holders give up their locks when their TTL has passed."
	restore := step{
		"Only if a majority has lost its disks for good: stop the other members, and restore the latest snapshot on all hosts. " +
			"Members cannot be replaced without a quorum.",
		"fencelock snapshot restore --help",
	}
	switch {
	case up == 0:
		return problem{
			Summary: "No member answers",
			Impact:  "Either all members are down, or this console is cut off from them.",
			Steps:   []step{{"Check from another host. Start the members that are down, with their usual commands.", "fencelock status"}},
		}
	case slices.ContainsFunc(members, func(m member) bool { return m.LeaderID != 0 }):
		return problem{
			Summary: "This console cannot read the locks",
			Impact:  "The cluster has a leader, so locking may work. The member that this console asks may be overloaded or cut off.",
			Steps:   []step{{"Ask all members, or open the console of another one.", "fencelock status"}},
		}
	case up <= all/2 && all-up-down > all/2:
		return problem{
			Summary: fmt.Sprintf("No quorum here: %d of %d members %s, and %d are needed", up, all, answer(up), all/2+1),
			Impact:  "The others may be down. Or they have a quorum among themselves, and this console is cut off from them.",
			Steps: []step{
				{"Check " + strings.Join(silent, " and ") + " on their own hosts. Start them, or repair the network.", "fencelock status"},
				restore,
			},
		}
	case up <= all/2:
		return problem{
			Summary: fmt.Sprintf("No quorum: %d of %d members %s, and %d are needed", up, all, answer(up), all/2+1),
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
		Steps:   []step{{"An election takes a few seconds. If this lasts, repair the network between the members.", "fencelock status"}},
	}
}

func answer(members int) string {
	if members == 1 {
		return "answers"
	}
	return "answer"
}

// memberProblem describes a member that does not answer or has no leader, while the locks can be read.
func memberProblem(m member, members []member) problem {
	p := problem{
		Summary: m.String() + " is down",
		Impact:  "The cluster tolerates fewer failures until this member is back.",
		Steps:   []step{{"Start it with its usual command.", ""}},
	}
	switch all, up := voters(members); {
	case m.Up:
		p.Summary = m.String() + " has no leader"
		p.Impact = "It serves no requests. If this lasts, it is cut off from the other members."
		p.Steps = []step{{"Check the network between the members.", "fencelock status"}}
	case m.Name == "":
		p.Summary = "The new member at " + strings.Join(m.Peers, ",") + " has not been started"
		p.Impact = "It was added to the cluster, but has never run. The cluster does not gain from it until it has joined."
		p.Steps = []step{
			{"Start it on its own host, with an empty data directory and the command that was printed when it was added.", ""},
			{"If you no longer want it, remove it.", "fencelock member remove " + m.Hex()},
		}
	case !m.Down():
		p.Summary = m.String() + " cannot be reached from here"
		p.Impact = "It may be healthy: a firewall or a container network can hide its address."
		p.Steps = []step{{"Add an address at which it answers to --endpoints, or check it on its own host.", "fencelock status"}}
	case m.Learner:
		p.Impact = "It is a learner, so the quorum does not depend on it."
	case up > all/2: // otherwise the quorum has just been lost, or only this console is cut off
		p.Steps = append(p.Steps, step{"Only if its disk is lost, replace it.", "fencelock member replace " + m.Name})
	}
	return p
}
