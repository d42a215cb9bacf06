//go:build sim

package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/sim/bubble"
)

// faultKind is a way to harm a host.
type faultKind struct {
	name   string
	group  string
	pauses bool // the victim cannot notice anything
	mild   bool // if it hits a single member, no session may be lost with the default TTL and timing
	brief  bool // the fault is a single request, so any number of other faults may be active

	lingers time.Duration // how long requests may still arrive after it has been healed

	// inject harms the victim for about d, and returns when the fault has been healed. It may add details to f.
	// It returns false if the fault does not apply to this victim.
	inject injectFunc
}

// victim is a member or a client. Exactly one field is set.
type victim struct {
	member *memberHost
	client *clientHost
}

func (v victim) host() *host {
	if v.member != nil {
		return &v.member.host
	}
	return &v.client.host
}

func (w *world) allFaults() []faultKind {
	touches := func(l bubble.Link, h bubble.Host) bool { return l.From == h || l.To == h }
	into := func(l bubble.Link, h bubble.Host) bool { return l.To == h }
	outOf := func(l bubble.Link, h bubble.Host) bool { return l.From == h }
	toMembers := func(l bubble.Link, h bubble.Host) bool {
		return (l.From == h && isMember(l.To)) || (l.To == h && isMember(l.From))
	}
	some := func(l bubble.Link, h bubble.Host) bool { return touches(l, h) && oneIn(2) }

	delay := func(l bubble.Link) func() {
		return w.network.Delay(l, upTo(50*time.Millisecond, 500*time.Millisecond, 3*time.Second))
	}
	cut := w.network.Cut

	return []faultKind{
		{name: history.CutOff, group: "network", mild: true, inject: w.onLinks(cut, touches)},
		{name: "cut from the members", group: "network", mild: true, inject: w.onLinks(cut, toMembers)},
		{name: "cut inbound", group: "network", inject: w.onLinks(cut, into)},
		{name: "cut outbound", group: "network", inject: w.onLinks(cut, outOf)},
		{name: "cut some links", group: "network", inject: w.onLinks(cut, some)},
		{name: "partition", group: "network", inject: w.partition},
		{name: "partition with a pause", group: "network", inject: w.onLeader(w.partitionAndPause)},
		{name: "taken for dead", group: "network", inject: w.onLeader(w.takenForDead(w.partition))},
		{name: "taken for dead with a pause", group: "network", inject: w.onLeader(w.takenForDead(w.partitionAndPause))},
		{name: "delay inbound", group: "network", lingers: 3 * time.Second, inject: w.onLinks(delay, into)},
		{name: "delay outbound", group: "network", lingers: 3 * time.Second, inject: w.onLinks(delay, outOf)},
		{name: "reset", group: "network", mild: true, inject: w.reset},
		{name: "duplicates", group: "proxy", lingers: maxLateness, inject: onClient(func(c *clientHost) *int { return &c.duplicates })},
		{name: "lost answers", group: "proxy", lingers: maxLateness, inject: onClient(func(c *clientHost) *int { return &c.losses })},
		{name: "refused writes", group: "proxy", lingers: maxLateness, inject: onClient(func(c *clientHost) *int { return &c.refusals })},
		{name: "held writes", group: "proxy", lingers: time.Second, inject: w.holdWrites},
		{name: "pause", group: "process", mild: true, pauses: true, inject: exclusively(w.pauseProcess)},
		{name: "pause beyond the TTL", group: "process", mild: true, pauses: true, inject: w.onLeader(w.pauseBeyondTTL)},
		{name: "restart", group: "process", mild: true, inject: exclusively(w.restart)},
		{name: "kill -9", group: "process", mild: true, inject: exclusively(w.kill)},
		{name: "kill -9 of a client", group: "process", inject: exclusively(w.killClient)},
		{name: history.BrokenClaim, group: "lock", brief: true, inject: w.breakClaim},
		{name: history.Revocation, group: "lock", brief: true, inject: w.revoke},
		{name: "foreign claim", group: "store", inject: w.putForeignClaim},
		{name: history.DeletedSeals, group: "store", inject: w.deleteSeals},
		{name: history.FullStore, group: "store", inject: w.fillStore},
		{name: history.Compaction, group: "store", brief: true, inject: w.compact},
	}
}

func isMember(h bubble.Host) bool { return strings.HasPrefix(string(h), "m") }

// chooseFaults selects the kinds that -faults asks for, or else some of each group. Each fault excuses
// some misbehavior, so a seed with few kinds finds bugs that a seed with many would hide.
func (w *world) chooseFaults() {
	wanted := regexp.MustCompile(w.faults)
	for len(w.kinds) == 0 {
		rarity := map[string]int{"network": pick(2, 8, 30), "proxy": pick(2, 4), "process": pick(2, 6), "lock": 2, "store": pick(2, 6)}
		for _, k := range w.allFaults() {
			if wanted.MatchString(k.name) && (w.faults != "" || oneIn(rarity[k.group])) {
				w.kinds = append(w.kinds, k)
			}
		}

		if w.faults != "" && len(w.kinds) == 0 {
			var names []string
			for _, k := range w.allFaults() {
				names = append(names, k.name)
			}
			w.abort("no kind of fault matches %q; there are: %s", w.faults, strings.Join(names, ", "))
		}
	}
}

// runFaults begins a fault every few seconds, and returns when the last one has been healed.
func (w *world) runFaults() {
	w.injecting = true
	for end := time.Now().Add(w.duration); time.Now().Before(end); {
		time.Sleep(min(upTo(time.Second, w.maxFaultGap, w.maxFaultGap), time.Until(end)))
		leader := victim{member: w.leader()}
		w.startFault(pick(leader, leader, victim{member: pick(w.members...)}, victim{client: pick(w.clients...)}))
	}

	w.injecting = false
	for w.active > 0 {
		time.Sleep(100 * time.Millisecond)
	}
	w.undoLateRequests()
}

// aimAt sometimes begins a fault while a client's request or its answer waits at the proxy, and
// reports whether it did. Faults at random times would rarely hit a request in flight.
func (w *world) aimAt(c *clientHost) bool {
	if !oneIn(w.aim) || !w.startFault(pick(victim{client: c}, victim{client: c}, victim{client: c}, victim{member: w.leader()})) {
		return false
	}
	time.Sleep(upTo(time.Millisecond, 10*time.Millisecond))
	return true
}

// startFault starts a fault of any kind in the background, and records it when it has been healed.
// It returns false if too many faults are active, or the time for faults is over.
func (w *world) startFault(v victim) bool {
	kind := pick(w.kinds...)
	d := upTo(300*time.Millisecond, 3*time.Second, 3*time.Second, 2*w.ttl+2*time.Second)
	if !w.injecting || (w.active >= w.together && !kind.brief) {
		return false
	}

	if w.active == 0 {
		w.round++
	}
	w.active++
	f := history.Fault{Kind: kind.name, Group: kind.group, Round: w.round, Victims: []string{string(v.host().name)}}

	var operator *bubble.Process // nil, because the operator belongs to no process
	operator.Go(func() {
		defer func() { w.active-- }()
		time.Sleep(upTo(1, 500*time.Microsecond, 2*time.Millisecond))

		f.Begin = history.Now()
		if v.member == w.leader() {
			f.Detail = "the leader"
		}
		defaults := w.ttl >= 15*time.Second && w.timings == "equal"
		f.Cost = history.Cost{Pauses: kind.pauses, Sessions: v.client != nil || !kind.mild || !defaults}

		if kind.inject(v, d, &f) {
			f.Healed = history.Now()
			f.End = f.Healed.Add(kind.lingers)
			if kind.group == "network" { // a connection may take as long to recover as it was cut
				f.End = f.End.Add(f.Healed.Sub(f.Begin))
			}
			w.injected = append(w.injected, f)
		}
	})
	return true
}

// links returns all links that can fail.
func (w *world) links() (all []bubble.Link) {
	hosts := []bubble.Host{gatewayHost}
	for _, m := range w.members {
		hosts = append(hosts, m.name)
	}
	for _, c := range w.clients {
		hosts = append(hosts, c.name)
	}

	for _, from := range hosts {
		for _, to := range hosts {
			if from != to {
				all = append(all, bubble.Link{From: from, To: to})
			}
		}
	}
	return all
}

// injectFunc is the type of faultKind.inject.
type injectFunc = func(v victim, d time.Duration, f *history.Fault) bool

// onLinks harms the links that are selected for a victim.
func (w *world) onLinks(harm func(bubble.Link) (heal func()), selected func(bubble.Link, bubble.Host) bool) injectFunc {
	return func(v victim, d time.Duration, _ *history.Fault) bool {
		for _, l := range w.links() {
			if selected(l, v.host().name) {
				heal := harm(l)
				defer heal()
			}
		}
		time.Sleep(d)
		return true
	}
}

// partition separates a member, the owner of the oldest claim and some other clients from the rest. Among five
// members, a second one goes with them, so that a former leader keeps a follower that forwards renewals to it.
func (w *world) partition(v victim, d time.Duration, f *history.Fault) bool {
	if v.member == nil {
		return false
	}

	minority := map[bubble.Host]bool{v.member.name: true}
	claims := w.observer.liveClaims()
	for _, c := range w.clients {
		if oneIn(3) || (len(claims) > 0 && strings.HasPrefix(claims[0].Owner, string(c.name))) {
			minority[c.name] = true
			f.Detail += " " + string(c.name)
		}
	}

	if w.size == 5 {
		second := pick(slices.DeleteFunc(slices.Clone(w.members), func(m *memberHost) bool { return m == v.member })...)
		// sim:reached members: a leader is cut off together with a follower; if v.member.latest.IsLeader()
		minority[second.name] = true
		f.Victims = append(f.Victims, string(second.name))
		d = max(d, 2*w.longestElection()) // until a leader has stepped down

		// The clients can reach only the second member, and know it. Otherwise, few would try it in time.
		for _, l := range w.links() {
			if minority[l.From] && !isMember(l.From) && l.To != second.name {
				w.network.ResetLinks(func(other bubble.Link) bool { return other == l })
				heal := w.network.Cut(l)
				defer heal()
			}
		}
	}

	return w.onLinks(w.network.Cut, func(l bubble.Link, _ bubble.Host) bool { return minority[l.From] != minority[l.To] })(v, d, f)
}

// partitionAndPause pauses the leader at the beginning of a partition. It wakes among clients that cannot reach the
// majority, and has not heard of its successor.
func (w *world) partitionAndPause(v victim, _ time.Duration, f *history.Fault) bool {
	v.member.process.Pause()
	time.AfterFunc(w.ttl/4+upTo(w.ttl/2), v.member.process.Resume)
	return w.partition(v, 2*w.longestTTL(), f)
}

// takenForDead resets the followers' connections to the leader at the beginning of a partition. To them, that looks like
// the death of its process, and they replace it while it still believes that it leads.
func (w *world) takenForDead(partition injectFunc) injectFunc {
	return func(v victim, d time.Duration, f *history.Fault) bool {
		former := v.member
		w.network.ResetLinks(func(l bubble.Link) bool { return isMember(l.From) && l.To == former.name })
		time.AfterFunc(defaultElection*3/4, func() { // too soon for Raft's own timeout
			if successor := w.leader(); successor != former && former.latest.IsLeader() {
				// sim:reached failover: a leader lives on beside its successor
				w.note("", "%s and %s both believe that they lead", former.name, successor.name)
			}
		})
		return partition(v, pick(d, 2*w.longestTTL()), f)
	}
}

func (w *world) reset(v victim, _ time.Duration, _ *history.Fault) bool {
	w.network.Reset(v.host().name)
	return true
}

// onClient increments one of the fault counters of a client's proxy for a while; see proxy.go.
func onClient(count func(*clientHost) *int) injectFunc {
	return func(v victim, d time.Duration, _ *history.Fault) bool {
		if v.client == nil {
			return false
		}

		*count(v.client)++
		time.Sleep(2 * d)
		*count(v.client)--
		return true
	}
}

// holdWrites lets only a client's reads through. The writes arrive afterwards, while a lease that its
// session has given up may still exist.
func (w *world) holdWrites(v victim, d time.Duration, _ *history.Fault) bool {
	if v.client == nil {
		return false
	}

	d = pick(d, w.ttl+upTo(w.ttl/2))
	v.client.heldUntil = max(v.client.heldUntil, history.Now().Add(d))
	v.client.refusesRevoke = oneIn(2)
	time.Sleep(d)
	return true
}

// exclusively keeps a fault away from a process that is paused or restarting.
func exclusively(harm injectFunc) injectFunc {
	return func(v victim, d time.Duration, f *history.Fault) bool {
		h := v.host()
		if h.busy {
			return false
		}

		h.busy = true
		defer func() { h.busy = false }()
		return harm(v, d, f)
	}
}

// onLeader restricts a fault to the leader. It spares the successor meanwhile, or no majority would be left.
func (w *world) onLeader(harm injectFunc) injectFunc {
	return exclusively(func(v victim, d time.Duration, f *history.Fault) bool {
		if v.member != w.leader() || w.deposing {
			return false
		}

		w.deposing = true
		defer func() { w.deposing = false }()
		return harm(v, d, f)
	})
}

// pauseBeyondTTL pauses the leader until all leases have expired by its clock, while its successor renews them.
func (w *world) pauseBeyondTTL(v victim, _ time.Duration, f *history.Fault) bool {
	return w.pauseProcess(v, w.longestTTL()+upTo(time.Second), f)
}

func (w *world) pauseProcess(v victim, d time.Duration, _ *history.Fault) bool {
	v.host().process.Pause()
	time.Sleep(d)
	v.host().process.Resume()
	return true
}

// restart stops a member as SIGTERM does, and starts it again.
func (w *world) restart(v victim, d time.Duration, f *history.Fault) bool {
	m := v.member
	if m == nil {
		return false
	}

	member := m.member
	m.member = nil
	<-m.process.Go(func() {
		m.closeAPI()
		if err := member.Close(); err != nil {
			w.abort("%s does not stop: %v", m.name, err)
		}
	})

	return w.kill(v, d, f)
}

// kill kills a process, and starts another one in its place.
func (w *world) kill(v victim, d time.Duration, _ *history.Fault) bool {
	v.host().process.Kill()
	if v.client != nil {
		time.Sleep(d)
		w.startClient(v.client)
		return true
	}

	m := v.member
	w.revision() // before the next life replaces this one
	old := m.dir
	m.member = nil
	m.dir = fmt.Sprintf("%s.%d", m.name, m.lives+1)
	if err := copyDir(m.dir, old); err != nil {
		w.abort("copy the data of %s: %v", m.name, err)
	}

	time.Sleep(d)
	<-w.startMember(m)
	return true
}

// killClient kills only clients. A member's fault would excuse the delays that the death of a client causes.
func (w *world) killClient(v victim, d time.Duration, f *history.Fault) bool {
	return v.client != nil && w.kill(v, d, f)
}

func copyDir(to, from string) error {
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		return err
	}
	return os.Chmod(to, 0o700)
}
