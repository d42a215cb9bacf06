package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
)

// The numbers of claims and events on a lock's page, unless the viewer asks for more.
const (
	shownPast    = 6
	shownCurrent = 12
	shownEvents  = 10
)

const (
	lockHistory = 24 * time.Hour   // how far back a lock's page reads
	recent      = 75 * time.Minute // how far back the timeline goes while the lock is held
)

var errNoLock = errors.New("no lock has this name")

// lockPage is the data for the page about one lock.
type lockPage struct {
	lock
	*timeline
	HeldFor   string // "" unless the history knows the holder
	Guessed   bool   // a holder's bar begins with its claim, because its acquisition is not known
	Events    eventList
	Recorded  bool      // the history has been read
	LastBreak *eventRow // in that history
	Fence     string
	Refused   string        // the last write that the fence has refused, if any
	LastRun   *diagnose.Run // if this is the lock of a job
	ShowAll   bool          // the viewer has asked for more claims
	Hidden    int           // the number of claims that are not shown
	MayBreak  bool
	ReadOnly  bool            // the viewer's user may only look
	Victim    *diagnose.Claim // the holder to break, while the page asks for confirmation

	known time.Time // up to which the claims are known to have lasted
}

func (c *Console) lockPage(v *viewer, s *snapshot, f *frame) error {
	name := v.FormValue("name")
	if keys.CheckName(name) != nil {
		return errNoLock
	}
	// A name that the viewer may not read is in no snapshot, and would look free.
	if !slices.ContainsFunc(v.prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
		return rpctypes.ErrPermissionDenied
	}
	p := &lockPage{
		lock:     s.find(name, v.FormValue("kind") == kindSemaphore),
		Fence:    "Unknown",
		ShowAll:  v.FormValue("all") != "",
		MayBreak: c.mayBreak(v.Request),
	}
	if !s.silent() {
		if err := c.readStore(v.Context(), p); auth.Refused(err) {
			return err
		} else if err != nil {
			p.Fence = "Unknown: " + err.Error()
		}
		p.ReadOnly = len(p.Holders) > 0 && !s.outage && c.readOnly(v.Context(), name, p.Semaphore)
		c.readHistory(v.Context(), &v.past, history.Query{Name: name, Since: s.at.Add(-lockHistory)}, requestTimeout)
	}
	p.listEvents(&v.past)
	p.drawTimeline(&v.past)
	chosen := func(h diagnose.Claim) bool { return h.Token.String() == v.FormValue("break") }
	if i := slices.IndexFunc(p.Holders, chosen); i >= 0 && !s.outage && !p.ReadOnly {
		p.Victim = &p.Holders[i]
	}
	f.Template = "lock"
	f.Title = name
	f.Page = p
	if p.Why != "" {
		f.Title = "Stuck: " + name
	}
	return nil
}

// HistoryLink returns the address of the lock's whole history.
func (p *lockPage) HistoryLink() string { return historyLink(p.Name) }

// readStore describes the lock's fence in the fenced store, and its last run. It works without a quorum.
func (c *Console) readStore(ctx context.Context, p *lockPage) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var found [3][]*mvccpb.KeyValue
	for i, key := range []string{c.space.Fence(p.Name), c.space.Refused(p.Name), c.space.Record(p.Name, keys.RunKey)} {
		resp, err := core.Of(c.client).Etcd().Get(ctx, key, clientv3.WithSerializable()) // a transaction would need a leader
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
	if len(stored) == 0 {
		p.Fence = "None in fencelock’s own store. Other fences are not shown"
		return nil
	}
	fence, err := keys.ParseFence(string(stored[0].Value))
	switch {
	case err != nil:
		return err
	case fence.IsClosed():
		p.Fence = fmt.Sprintf("Closed: token %v and all older ones are refused", fence.Token())
	default:
		p.Fence = fmt.Sprintf("%v. Older tokens are refused", fence.Token())
	}
	return nil
}

// lastRun describes the record of a job's last run. It returns nil if the record is something else.
func (c *Console) lastRun(ctx context.Context, p *lockPage, record []byte) *diagnose.Run {
	run, err := keys.ParseRun(record)
	if err != nil {
		return nil
	}
	// Such a run was interrupted, or is newer than the snapshot. Inspect reads record and holder at one revision.
	if run.Outcome == keys.Running && run.Token != p.Holder().Token && !p.snapshot.outage {
		if info, _ := c.client.Inspect(ctx, p.Name); info.LastRun != nil {
			run = *info.LastRun
		}
	}
	return new(diagnose.RunOf(run))
}

// listEvents lists the latest events, and finds the latest break even if it is not among them.
func (p *lockPage) listEvents(read *past) {
	own := func(e history.Event) bool { return isPermit(e) == p.Semaphore }
	p.Recorded = read.known()
	p.Events = read.list(own, shownEvents, p.snapshot.at)
	for _, e := range slices.Backward(read.Events) {
		if own(e) && e.Kind == history.Broken && !e.Waiting {
			p.LastBreak = new(rowOf(e, p.snapshot.at))
			break
		}
	}
}

// drawTimeline adds a lane for each of the last past holders, and of the first current claims. The
// history may be older or newer than the snapshot. Where they differ, the snapshot counts.
func (p *lockPage) drawTimeline(read *past) {
	maxPast, maxCurrent := shownPast, shownCurrent
	if p.ShowAll {
		maxPast, maxCurrent = maxRows, maxRows
	}
	now := p.snapshot.at
	p.known = p.snapshot.read
	if n := len(read.Gaps); p.snapshot.local && n > 0 && read.Gaps[n-1].From.After(p.known) {
		p.known = read.Gaps[n-1].From
	}

	acquired := map[fencing.Token]time.Time{} // of the current claims; zero if unknown
	for _, c := range slices.Concat(p.Holders, p.Waiters) {
		acquired[c.Token] = time.Time{}
	}
	var ended []*tenure
	for _, t := range read.tenures(p.Semaphore) {
		_, current := acquired[t.Token]
		switch {
		case current:
			if !t.acquiredLate {
				acquired[t.Token] = t.acquired
			}
			if t.Token == p.Holder().Token {
				p.HeldFor = t.length(now)
			}
		case !t.Kind.Ends() && t.Time.After(p.known): // the next snapshot will have it
		case len(p.Holders) == 0 || now.Sub(t.Time) < recent:
			ended = append(ended, t)
		}
	}

	p.Hidden = len(ended) + len(p.Holders) + len(p.Waiters)
	ended = ended[max(len(ended)-maxPast, 0):]
	holders := p.Holders[:min(len(p.Holders), maxCurrent)]
	waiters := p.Waiters[:min(len(p.Waiters), maxCurrent-len(holders))]
	p.Hidden -= len(ended) + len(holders) + len(waiters)

	first := p.Holder().Since
	if len(ended) > 0 {
		first = cmp.Or(ended[0].acquired, ended[0].Time)
	}
	if len(p.Holders) > 0 && now.Sub(first) > recent {
		first = now.Add(-recent)
	}
	var ahead time.Duration
	if p.Holder().Overdue() > 0 || p.Holder().Manual() {
		ahead = p.Left()
	}
	p.timeline = newTimeline(first, now, ahead)
	p.addUnknown(p.from, read.Since)
	for _, gap := range read.Gaps {
		p.addUnknown(gap.From, gap.To)
	}
	if p.Outage() {
		p.addUnknown(p.known, now)
	}
	for _, t := range ended {
		p.addTenure(t, read)
	}
	for _, h := range holders {
		p.addHolder(h, acquired[h.Token])
	}
	for i, w := range waiters {
		p.addWaiter(w, i == 0)
	}
}

func (p *lockPage) addTenure(t *tenure, read *past) {
	row := lane{Owner: cmp.Or(t.Owner, unnamed), Token: t.Token.String(), Past: true}
	from := cmp.Or(t.acquired, read.Since)
	if t.Kind.Ends() {
		row.State = capitalize(string(t.Kind)) + " " + eventTime(t.Event, p.snapshot.at)
		row.Marks = []mark{p.bar(markHold, from, t.Time), {Kind: string(t.Kind), X: p.x(t.Time)}}
	} else {
		row.State = "End not recorded"
		row.Marks = []mark{p.bar(markHold, from, read.recordedUntil(t.Time))}
	}
	for _, at := range t.refused[max(len(t.refused)-shownEvents, 0):] {
		row.Marks = append(row.Marks, mark{Kind: string(history.Refused), X: p.x(at)})
	}
	p.Lanes = append(p.Lanes, row)
}

// addHolder adds the lane of a holder. acquired is zero if it is not known.
func (p *lockPage) addHolder(h diagnose.Claim, acquired time.Time) {
	if acquired.IsZero() {
		p.Guessed = true
		acquired = h.Since
	}
	now := p.known
	expires := now.Add(timeLeft(h))
	row := lane{Owner: owner(h), Token: h.Token.String(), State: "Holding", Breakable: !p.Outage() && !p.ReadOnly}
	row.Marks = []mark{p.bar(markWait, cmp.Or(h.Since, acquired), acquired)}
	switch {
	case p.Outage():
		row.State = "Was holding"
		row.Marks = append(row.Marks, p.bar(markHold, acquired, now))
	case h.Overdue() > 0:
		row.State = "Not renewing"
		row.Warn = true
		renewed := now.Add(-min(h.Overdue(), now.Sub(acquired)))
		row.Marks = append(row.Marks, p.bar(markHold, acquired, renewed), p.bar(markOverdue, renewed, expires))
	case h.Manual() && h.State == diagnose.Alive:
		row.State = "Until " + p.until(h)
		row.Marks = append(row.Marks, p.bar(markHold, acquired, now), p.bar(markExpected, now, expires))
	default:
		if p.Use == diagnose.Election {
			row.State = "Leading"
		}
		row.Marks = append(row.Marks, p.bar(markHold, acquired, now))
	}
	if p.Later > 0 && expires.After(p.to) && (h.Manual() || h.Overdue() > 0) {
		row.Marks = append(row.Marks, mark{Kind: markBeyond, X: 100})
	}
	p.Lanes = append(p.Lanes, row)
}

func (p *lockPage) addWaiter(w diagnose.Claim, next bool) {
	now := p.known
	row := lane{Owner: owner(w), Token: w.Token.String(), State: "Waiting", Marks: []mark{p.bar(markWait, cmp.Or(w.Since, now), now)}}
	switch {
	case p.Outage():
		row.State = "Was waiting"
	case next && len(p.Holders) == 1 && p.Holder().Overdue() > 0:
		free := now.Add(p.Left())
		row.State = "Next, in " + longDuration(p.Left())
		row.Marks = append(row.Marks, p.bar(markWait, now, free), p.bar(markExpected, free, p.to))
	case p.Use == diagnose.Election:
		row.State = "Standing by"
	case next:
		row.State = "Next"
	}
	p.Lanes = append(p.Lanes, row)
}
