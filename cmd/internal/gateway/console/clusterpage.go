package console

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// clusterPage is the data for the page about the cluster. Problems come first.
type clusterPage struct {
	*timeline
	Headline, Subline string
	Problems          []problem
	Since             string // the time of the first sample
	Members           []member
	Load              []chart
}

// problem is something that is wrong, and how to fix it.
type problem struct{ Summary, Impact, Advice, Command string }

// chart is the course of a value over all samples.
type chart struct {
	Name, Now, Highest string
	Path               string // SVG, in a box of 360 by 26
}

func newClusterPage(_ *http.Request, s *snapshot, f *frame) error {
	p := &clusterPage{Members: s.members(), Problems: problems(s)}
	f.Template = "cluster"
	f.Title = "Cluster"
	f.Page = p

	p.Headline = "The cluster is healthy."
	switch spare := (len(p.Members) - 1) / 2; {
	case len(p.Problems) > 0:
		p.Headline = p.Problems[0].Summary + "."
		if more := len(p.Problems) - 1; more > 0 {
			p.Subline = fmt.Sprintf("%d more below.", more)
		}
	case len(p.Members) == 0:
		p.Headline = "The cluster is reachable."
		p.Subline = "The state of its members is not available here: see fencelock status."
	case spare == 0:
		p.Subline = "It has no member to spare: if one fails, locking stops."
	default:
		p.Subline = fmt.Sprintf("It can lose %d of its %d members and keep working.", spare, len(p.Members))
	}
	if len(p.Members) == 0 {
		return nil
	}

	first := s.samples[0].at
	p.Since = first.Format(time.TimeOnly)
	p.timeline = newTimeline(first, s.at, 0)
	p.Unknown = p.x(first)
	for _, m := range p.Members {
		p.addMember(m, s.samples)
	}
	p.Load = []chart{
		newChart("Holders", "%.0f", s.samples, func(s, _ sample) float64 { return float64(s.holders) }),
		newChart("Waiters", "%.0f", s.samples, func(s, _ sample) float64 { return float64(s.waiters) }),
		newChart("Writes", "%.0f /s", s.samples, writeRate),
	}
	return nil
}

// problems returns what is wrong with the cluster, the worst first.
func problems(s *snapshot) []problem {
	var list []problem
	if s.outage {
		list = append(list, problem{
			Summary: "Locking is unavailable",
			Impact:  "The cluster has no quorum. Holders lose their locks when their sessions expire.",
			Advice:  "Start the members that are down, or repair the network between them.",
			Command: "fencelock status",
		})
	}
	if corrupt := alarmed(s.members(), etcdserverpb.AlarmType_CORRUPT); len(corrupt) > 0 {
		list = append(list, problem{
			Summary: "The data of " + strings.Join(corrupt, ", ") + " differs from the other members’",
			Impact:  "Until this is fixed, no lock can be taken.",
			Advice:  "Replace the affected members.",
			Command: "fencelock member replace --help",
		})
	}
	full := len(alarmed(s.members(), etcdserverpb.AlarmType_NOSPACE)) > 0
	if full {
		list = append(list, problem{
			Summary: "The store is full: no lock can be taken",
			Impact:  "No record can be written either. Holders can still renew and release their locks.",
			Advice:  "Purge what you no longer need, or give the members a larger --quota. Then run fencelock alarm clear.",
			Command: "fencelock store usage",
		})
	}
	var nearlyFull []string
	for _, m := range s.members() {
		if !m.Up && !m.Down() {
			list = append(list, problem{
				Summary: m.String() + " cannot be reached from here",
				Impact:  "It may be healthy: a firewall or a container network can hide its address.",
				Advice:  "Add an address at which it answers to --endpoints, or check it on its own host.",
				Command: "fencelock status",
			})
		}
		if m.Down() {
			list = append(list, problem{
				Summary: m.String() + " is down",
				Impact:  "The cluster tolerates fewer failures until this member is back.",
				Advice:  "Restart the member. If its disk is lost, replace it.",
				Command: "fencelock member replace " + cmp.Or(m.Name, m.Hex()),
			})
		}
		if m.ExpiresSoon() {
			list = append(list, problem{
				Summary: "The certificate of " + m.Name + " expires on " + m.Expires.Format("2 January"),
				Impact:  "After that, nobody can connect to it.",
				Advice:  "Replace the certificate. The member reloads it automatically.",
				Command: "fencelock cert create --help",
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
			Advice:  "Purge what you no longer need, then run fencelock alarm clear; or give the members a larger --quota.",
			Command: "fencelock store usage",
		})
	}
	return list
}

// addMember adds a lane that shows when a member led, followed or was down.
func (p *clusterPage) addMember(m member, samples []sample) {
	row := lane{Owner: m.String(), State: m.Role(), Warn: !m.Up}
	for i, s := range samples {
		until := p.to
		if i+1 < len(samples) {
			until = samples[i+1].at
		}
		kind := markOverdue
		if j := slices.IndexFunc(s.members, func(then member) bool { return then.ID == m.ID && then.Up }); j >= 0 {
			kind = markWait
			if s.members[j].Leader {
				kind = markHold
			}
		}
		if last := len(row.Marks) - 1; last >= 0 && row.Marks[last].Kind == kind {
			row.Marks[last].Width = round(p.x(until) - row.Marks[last].X)
		} else {
			row.Marks = append(row.Marks, p.bar(kind, s.at, until))
		}
	}
	p.Lanes = append(p.Lanes, row)
}

// writeRate returns the writes per second between two samples.
func writeRate(s, previous sample) float64 {
	if previous.revision == 0 { // no member answered
		return 0
	}
	return float64(max(s.revision-previous.revision, 0)) / max(s.at.Sub(previous.at).Seconds(), 1)
}

func newChart(name, format string, samples []sample, value func(s, previous sample) float64) chart {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = value(s, samples[max(i-1, 0)])
	}
	highest := slices.Max(values)
	var points []string
	for i, v := range values {
		x := i * 360 / max(len(values)-1, 1)
		y := 25 - 23*v/max(highest, 1)
		points = append(points, fmt.Sprintf("%d %.0f", x, y))
	}
	return chart{
		Name:    name,
		Now:     fmt.Sprintf(format, values[len(values)-1]),
		Highest: fmt.Sprintf(format, highest),
		Path:    "M" + strings.Join(points, "L") + "H360",
	}
}
