package console

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/prototext"
)

// clusterPage is the data for the page about the cluster. Problems come first.
type clusterPage struct {
	*timeline
	Answer, Aside string
	Problems      []problem
	By, Began     string   // who has seen the last hour, and since when
	Members       []member // in the same order as the lanes
	Load          []curve
}

// problem is something that is wrong, and how to fix it.
type problem struct{ What, Why, Do, Command string }

// curve is a value over the last hour.
type curve struct{ Name, Now, Most, Path string }

func (s *Console) clusterPage(r *http.Request, now *scene, f *frame) error {
	if _, err := s.client.Etcd().MemberList(r.Context(), clientv3.WithSerializable()); err != nil {
		return err // in a cluster with users, only they may see the page
	}
	samples := s.recorder.all()
	p := &clusterPage{Answer: "The cluster is reachable.", Aside: "Member health is not available here: see a member's own console, or fencelock status."}
	f.View, f.Page, f.Title = "cluster", p, "Cluster"
	if len(samples) == 0 {
		return nil
	}
	p.Members = samples[len(samples)-1].members
	if now.known.Before(now.at) {
		p.Problems = []problem{{"Locking is unavailable", "The cluster has no majority. Holders lose their locks when their sessions expire.", "Start the members that are down, or repair the network between them.", "fencelock status"}}
	}
	p.Problems = append(p.Problems, problems(p.Members)...)
	switch spare := (len(p.Members) - 1) / 2; {
	case len(p.Problems) > 0:
		p.Answer, p.Aside = p.Problems[0].What+".", ""
		if n := len(p.Problems) - 1; n > 0 {
			p.Aside = fmt.Sprintf("%d more below.", n)
		}
	case spare == 0:
		p.Answer, p.Aside = "The cluster is healthy.", "It has no member to spare: if one fails, locking stops."
	default:
		p.Answer, p.Aside = "The cluster is healthy.", fmt.Sprintf("It can lose %d of its %d members and keep working.", spare, len(p.Members))
	}
	p.timeline = newTimeline(samples[0].at, now.at, 0)
	p.Unknown, p.By, p.Began = p.x(samples[0].at), samples[len(samples)-1].by, clock(samples[0].at)
	for _, m := range p.Members {
		p.Lanes = append(p.Lanes, p.lane(m, samples))
	}
	p.Load = load(samples)
	return nil
}

func problems(members []member) (list []problem) {
	corrupt := alarmed(members, etcdserverpb.AlarmType_CORRUPT)
	full := len(alarmed(members, etcdserverpb.AlarmType_NOSPACE)) > 0
	var nearlyFull []string
	if len(corrupt) > 0 {
		list = append(list, problem{"The data of " + strings.Join(corrupt, ", ") + " differs from the other members’", "Until this is fixed, no lock can be taken.", "Replace the affected members.", "fencelock member replace --help"})
	}
	if full {
		list = append(list, problem{"The store is full: no lock can be taken",
			"No record can be written either. Holders can still renew and release their locks.",
			"Purge what you no longer need, or give the members a larger --quota. Then run fencelock alarm clear.", "fencelock store usage"})
	}
	for _, m := range members {
		if !m.Up {
			list = append(list, problem{m.Name + " is down", "The cluster tolerates fewer failures until this member is back.", "Restart the member. If its disk is lost, replace it.", "fencelock member replace " + m.Name})
		}
		if m.EndsSoon() {
			list = append(list, problem{"The certificate of " + m.Name + " expires on " + m.Ends.Format("2 January"), "After that nobody can connect to it.", "Replace the certificate. The member reloads it automatically.", "fencelock cert create --help"})
		}
		if m.Quota > 0 && m.Size*100/m.Quota >= 80 {
			nearlyFull = append(nearlyFull, m.Name)
		}
	}
	if len(nearlyFull) > 0 && !full {
		list = append(list, problem{"The store of " + strings.Join(nearlyFull, ", ") + " is nearly full",
			"While a store is full, no lock can be taken.",
			"Purge what you no longer need, then run fencelock alarm clear; or give the members a larger --quota.", "fencelock store usage"})
	}
	return list
}

// alarmed returns the names of the members for which an alarm was raised. Each member
// reports the alarms of all.
func alarmed(members []member, kind etcdserverpb.AlarmType) (names []string) {
	for _, m := range members {
		for _, text := range m.Alarms {
			var raised etcdserverpb.AlarmMember
			if prototext.Unmarshal([]byte(text), &raised) != nil || raised.Alarm != kind { // other errors are no messages
				continue
			}
			name := "some members"
			if i := slices.IndexFunc(members, func(m member) bool { return m.ID == raised.MemberID }); i >= 0 {
				name = members[i].Name
			}
			if !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return names
}

// EndsSoon reports whether the certificate expires within 30 days, like the metric's
// alert.
func (m member) EndsSoon() bool {
	return !m.Ends.IsZero() && time.Until(m.Ends) < 30*24*time.Hour
}

// Data returns how much of the store's quota is used.
func (m member) Data() string {
	if m.Quota == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%d of %d MB", m.Size>>20+1, m.Quota>>20)
}

// Certificate returns how long the certificate remains valid.
func (m member) Certificate() string {
	switch {
	case m.Ends.IsZero() && !m.Up:
		return "unknown"
	case m.Ends.IsZero():
		return "none"
	}
	return fmt.Sprintf("%d days", int(time.Until(m.Ends)/(24*time.Hour)))
}

// lane returns a row that shows when a member led, followed or was down.
func (p *clusterPage) lane(m member, samples []sample) lane {
	row := lane{Who: m.Name}
	for i, s := range samples {
		until := p.to
		if i+1 < len(samples) {
			until = samples[i+1].at
		}
		kind := "silent"
		for _, then := range s.members {
			if then.Name == m.Name && then.Leads {
				kind, row.State = "hold", "Leader"
			} else if then.Name == m.Name && then.Up {
				kind, row.State = "wait", "Follower"
			}
		}
		if row.Warn = kind == "silent"; row.Warn {
			row.State = "Down"
		}
		if n := len(row.Marks); n > 0 && row.Marks[n-1].Kind == kind {
			row.Marks[n-1].W = round(p.x(until) - row.Marks[n-1].X)
		} else {
			row.Marks = append(row.Marks, p.bar(kind, s.at, until))
		}
	}
	return row
}

func load(samples []sample) (list []curve) {
	for _, of := range []struct {
		name, format string
		value        func(s, before sample) float64
	}{
		{"Claims, held or waiting", "%.0f", func(s, _ sample) float64 { return float64(s.claims) }},
		{"Sessions", "%.0f", func(s, _ sample) float64 { return float64(s.sessions) }},
		{"Writes", "%.0f /s", func(s, before sample) float64 {
			return float64(s.revision-before.revision) / max(s.at.Sub(before.at).Seconds(), 1)
		}},
		{"Read latency", "%.1f ms", func(s, _ sample) float64 { return s.took.Seconds() * 1000 }},
	} {
		list = append(list, newCurve(of.name, of.format, samples, of.value))
	}
	return list
}

func newCurve(name, format string, samples []sample, value func(s, before sample) float64) curve {
	values, most, path := make([]float64, len(samples)), 1e-9, ""
	for i, s := range samples {
		values[i] = max(value(s, samples[max(i-1, 0)]), 0)
		most = max(most, values[i])
	}
	for i, v := range values {
		path += fmt.Sprintf("%c%d %.0f", "ML"[min(i, 1)], i*360/max(len(values)-1, 1), 25-v/most*23)
	}
	return curve{name, fmt.Sprintf(format, values[len(values)-1]), fmt.Sprintf(format, most), path + "H360"}
}
