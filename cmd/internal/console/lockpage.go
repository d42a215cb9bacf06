package console

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	shownClaims = 12 // the number of claims on a lock's page, unless the viewer asks for more
	shownEvents = 10

	lockHistory = 24 * time.Hour // how far back a lock's page reads
)

var errNoLock = errors.New("no lock has this name")

// lockPage is the data for the page about one lock.
type lockPage struct {
	lock
	namesake lock // the semaphore with the lock's name, or the other way around

	Unread  string    // set if only this page has failed to read the lock; says how old its state is
	Related []related // what else the viewer may have meant by the name

	Waits   []diagnose.Link // the chain of other locks that a holder is waiting for, if it keeps anyone waiting
	Partial bool            // the viewer may read only some of the locks, so a chain may be missing or go on

	Claims  []claimRow
	ShowAll bool // the viewer has asked for more claims
	Hidden  int  // the number of claims that are not shown

	// These fields come from the history.
	Recorded  bool // the history has been read
	Events    eventList
	LastBreak *eventRow
	HeldFor   string // "" if the holder's grant is not in the history

	// These fields come from the fenced key-value store.
	Fence       string
	FenceClosed bool          // a break or a restore has closed the fence
	Refused     string        // the last write that the fence has refused, if any
	LastRun     *diagnose.Run // nil unless the lock belongs to a job
	Records     *recordTable  // nil if the lock has no records

	MayBreak bool            // the console accepts breaks from this viewer
	ReadOnly bool            // the viewer's roles do not allow breaking this lock
	Form     *breakForm      // set while the page asks to confirm a break, even if the holder has gone since
	Victim   *diagnose.Claim // the holder that Form names, if it is still there

	VictimWaits []diagnose.Link // the chain of other locks that Victim is waiting for
}

// related is a sentence about something with a similar name, and a link to it.
type related struct{ Text, Link, LinkText string }

// claimRow is a holder or a waiter.
type claimRow struct {
	State, Owner, Token string
	User                string // the authenticated user; empty if the cluster has no users
	Since               string // when the owner requested the lock
	Warn, Breakable     bool
}

func (c *Console) lockPage(v *viewer, s *snapshot, f *frame) error {
	name := v.FormValue("name")
	if fencing.CheckName(name) != nil {
		return errNoLock
	}

	// A lock that the viewer may not read is missing from the snapshot, so it would appear to be free.
	if !covers(v.prefixes, name) {
		return rpctypes.ErrPermissionDenied
	}

	// The history is read first, so that it shows no event that the queue does not reflect.
	q := history.Query{Name: name, Since: s.at.Add(-lockHistory), Limit: maxRows}
	breaks := &v.search
	if !s.silent() {
		c.readHistory(v.Context(), &v.period, q, requestTimeout)
		breaks = c.readWholePeriod(v, q, []history.Kind{history.Broken}, requestTimeout)
	}
	plain, semaphore, err := c.readName(v.Context(), s, name)
	if err != nil {
		return err
	}

	p := &lockPage{Fence: "Unknown", ShowAll: v.FormValue("all") != "", MayBreak: c.mayBreak(v.Request)}
	p.choose(v, plain, semaphore)
	p.listSimilar(s)
	if p.Outage() && !s.outage {
		p.Unread = "The cluster did not respond. " + p.snapshot.describeAge()
	}

	if !s.silent() {
		if err := c.readStore(v.Context(), p); auth.Refused(err) {
			return err
		} else if err != nil {
			p.Fence = "Unknown: " + err.Error()
		}
		p.ReadOnly = len(p.Holders) > 0 && !p.Outage() && c.readOnly(v.Context(), name, p.Semaphore)
	}

	if !p.Semaphore {
		p.Records = c.recordTable(v, p.lock)
	}

	if len(p.Waiters) > 0 && !p.Outage() { // the page has its own copy of the waiters
		next := &p.Waiters[0]
		lease := int64(next.Lease)
		next.LeaseStatus = diagnose.Leases(v.Context(), c.core, []int64{lease})[lease]
	}

	p.listEvents(&v.period, breaks)
	p.listClaims()
	p.HeldFor = v.period.heldSoFar(p.Holder().Token, p.snapshot.at)

	if token, err := fencing.ParseToken(v.FormValue("break")); err == nil && !p.ReadOnly {
		p.confirmBreak(token)
	}

	p.Partial = !slices.Contains(v.prefixes, "")
	if p.Contended() {
		p.Waits = p.waitsOf(v.Context(), s, p.Holders...)
	}
	if p.Victim != nil {
		p.VictimWaits = p.waitsOf(v.Context(), s, *p.Victim)
	}

	f.Template = "lock"
	f.Title = name
	f.Page = p
	if p.Why != "" {
		f.Title = "Stuck: " + name
	}
	return nil
}

// choose decides whether the page is about the lock or the semaphore, and mentions the other one if it exists.
// An address that gives only a name means the lock, unless only the semaphore is in use.
func (p *lockPage) choose(v *viewer, plain, semaphore lock) {
	kind := v.FormValue("kind")
	onlyName := kind == "" && v.FormValue("record") == "" && v.FormValue("break") == ""
	semaphoreExists := semaphore.InUse() || semaphore.Limit > 0
	plain.explicit = semaphoreExists

	p.lock, p.namesake = plain, semaphore
	if kind == kindSemaphore || onlyName && semaphore.InUse() && !plain.InUse() {
		p.lock, p.namesake = semaphore, plain
	}

	if other := p.namesake; other.InUse() || other.Limit > 0 || other.fenced {
		p.Related = append(p.Related, related{Text: p.namesakeText(), Link: other.Link(), LinkText: "Open it"})
	}
}

// listSimilar mentions what the viewer may have meant by the name of a free lock.
func (p *lockPage) listSimilar(s *snapshot) {
	if p.InUse() {
		return
	}

	if trimmed := diagnose.Trim(p.Name); trimmed != p.Name && fencing.CheckName(trimmed) == nil {
		meant := lock{Lock: diagnose.Lock{Name: trimmed, Semaphore: p.Semaphore}}
		text := "This name " + diagnose.PaddedName + "."
		p.Related = append(p.Related, related{Text: text, Link: meant.Link(), LinkText: "Open " + trimmed})
	}

	prefix := p.Name + "/"
	below := 0
	for i := range s.locks {
		if strings.HasPrefix(s.locks[i].Name, prefix) {
			below++
		}
	}
	if below > 0 && !p.Outage() {
		text := "It is a prefix of " + count(below, "name that is", "names that are") + " in use."
		p.Related = append(p.Related, related{Text: text, Link: link("in", prefix), LinkText: "List " + prefix})
	}
}

// waitsOf follows the holders' waits through the viewer's snapshot, which has only locks that the viewer may read.
// It returns nil for a stuck lock, whose cause is already known.
func (p *lockPage) waitsOf(ctx context.Context, s *snapshot, holders ...diagnose.Claim) []diagnose.Link {
	if p.Outage() || p.Why != "" {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, deadlockTimeout)
	defer cancel()
	return s.graph.Links(ctx, holders)
}

// LinkTo returns the address of the page of a lock in a chain.
func (p *lockPage) LinkTo(wait diagnose.Link) string {
	return lock{Lock: diagnose.Lock{Name: wait.Lock}, explicit: true}.Link()
}

// confirmBreak adds the form that breaks a holder. It stays on the page whatever happens to the holder or the cluster,
// because the viewer may have typed into it.
func (p *lockPage) confirmBreak(token fencing.Token) {
	p.Form = &breakForm{Lock: p.lock, Token: token, Owner: unnamed}
	if i := slices.IndexFunc(p.Holders, func(h diagnose.Claim) bool { return h.Token == token }); i >= 0 {
		p.Victim = &p.Holders[i]
		p.Form.Owner = owner(*p.Victim)
	} else if !p.Outage() {
		p.Form.Failure = failedEnded
	}
}

// BreakLink returns the address of the form that breaks the holder with a token. A browser ignores autofocus if the address has a
// fragment, so only a form without a field gets one. Focusing the field scrolls to it.
func (p *lockPage) BreakLink(token string) string {
	link := p.Link() + "&break=" + token
	if !p.MayBreak {
		link += "#break"
	}
	return link
}

// HistoryLink returns the address of the lock's whole history.
func (p *lockPage) HistoryLink() string { return historyLink(p.Name) }

// readStore fills in the lock's fence and its last run from the fenced key-value store. It works without a quorum.
func (c *Console) readStore(ctx context.Context, p *lockPage) error {
	ctx, cancel := context.WithTimeout(c.core.Conn.Outgoing(ctx), requestTimeout)
	defer cancel()

	var found [3][]*mvccpb.KeyValue
	for i, key := range []string{c.space.Fence(p.Name), c.space.Refused(p.Name), c.space.Record(p.Name, keys.RunKey)} {
		resp, err := c.core.Conn.Etcd.Get(ctx, key, clientv3.WithSerializable()) // a transaction would need a leader
		if err != nil {
			return err
		}
		found[i] = resp.Kvs
	}
	stored, refused, record := found[0], found[1], found[2]

	if len(refused) > 0 {
		if token, err := keys.ParseRefused(refused[0].Value); err == nil {
			p.Refused = "A late write with token " + token.String()
		}
	}
	if len(record) > 0 && !p.Semaphore {
		p.LastRun = c.lastRun(ctx, p, record[0].Value)
	}

	var fence *diagnose.Fence
	if len(stored) > 0 {
		parsed, err := keys.ParseFence(string(stored[0].Value))
		if err != nil {
			return err
		}
		fence = &diagnose.Fence{Token: parsed.Token(), State: diagnose.FenceClaimed}
		if parsed.IsClosed() {
			fence.State = diagnose.FenceClosed
			p.FenceClosed = true
		}
	}

	p.Fence = "The fenced key-value store " + fence.Describe() + "."
	if p.Outage() {
		p.Fence += " This is one member’s view, and may be out of date."
	}
	return nil
}

// lastRun describes the record of a job's last run, in the job's zone. It returns nil if the record is not a run.
func (c *Console) lastRun(ctx context.Context, p *lockPage, record []byte) *diagnose.Run {
	run, err := keys.ParseRun(record)
	if err != nil {
		return nil
	}

	// A running job that does not hold the lock was either interrupted or started after the snapshot was taken.
	// inspect.Lock can tell which, because it reads the record and the holder at the same revision.
	if run.Outcome == keys.Running && run.Token != p.Holder().Token && !p.snapshot.outage {
		if info, _ := inspect.Lock(ctx, c.core, p.Name); info.LastRun != nil {
			run = *info.LastRun
		}
	}

	zone := zoneCache{}.of(run)
	run.Tick = run.Tick.In(zone)
	run.Started = run.Started.In(zone)
	run.OverdueAt = run.OverdueAt.In(zone)
	return new(diagnose.RunOf(run))
}

// listEvents lists the latest events, and finds the latest break even if it is not among them.
func (p *lockPage) listEvents(read, breaks *cachedHistory) {
	own := func(e history.Event) bool { return isPermit(e) == p.Semaphore }
	p.Recorded = read.known()
	p.Events = read.list(own, shownEvents, p.snapshot.at)

	if p.Events.Fault == "" && breaks.err != nil {
		p.Events.Fault = "The search for earlier breaks did not finish in time."
		if !breaks.timedOut() {
			p.Events.Fault = "The search for earlier breaks failed: " + breaks.cause()
		}
	}
	if p.Events.Fault == "" && len(breaks.Failures) > 0 {
		p.Events.Fault = breaks.fault(p.snapshot.at)
	}

	for _, e := range slices.Backward(slices.Concat(breaks.Events, read.Events)) {
		if own(e) && e.Kind == history.Broken && !e.Waiting {
			p.LastBreak = new(rowOf(e, p.snapshot.at))
			break
		}
	}
}

// listClaims lists the first holders and waiters, in the order of the queue.
func (p *lockPage) listClaims() {
	limit := shownClaims
	if p.ShowAll {
		limit = maxRows
	}
	queue := slices.Concat(p.Holders, p.Waiters)
	p.Hidden = max(len(queue)-limit, 0)

	for i, c := range queue[:len(queue)-p.Hidden] {
		row := claimRow{Owner: owner(c), User: c.User, Token: c.Token.String(), Since: p.since(c), Warn: c.RenewalLag() > 0}
		if i < len(p.Holders) {
			row.State = p.holderState(c)
			row.Breakable = !p.Outage() && !p.ReadOnly
		} else {
			row.State = p.waiterState(c, i == len(p.Holders))
		}
		p.Claims = append(p.Claims, row)
	}
}

func (p *lockPage) holderState(h diagnose.Claim) string {
	switch {
	case p.Outage():
		return "Was holding"
	case h.RenewalLag() > 0:
		return "Renewal overdue"
	case h.Manual() && h.State == diagnose.Alive:
		return "Until " + p.until(h)
	case p.Purpose() == keys.Election:
		return "Leader"
	}
	return "Holding"
}

func (p *lockPage) waiterState(w diagnose.Claim, next bool) string {
	switch {
	case p.Outage():
		return "Was waiting"
	case w.RenewalLag() > 0:
		return "Next, renewal overdue"
	case p.Purpose() == keys.Election:
		return "On standby"
	case next:
		return "Next"
	}
	return "Waiting"
}
