package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
	"github.com/fencelock/fencelock/fencing/keys"
)

// The numbers of claims on a lock's page, unless the viewer asks for more.
const (
	shownPast    = 6
	shownCurrent = 12
)

var errNoLock = errors.New("no lock has this name")

// lockPage is the data for the page about one lock.
type lockPage struct {
	lock
	*timeline
	Fence    string
	Refused  string        // the last write that the fence has refused, if any
	LastRun  *diagnose.Run // if this is the lock of a job
	ShowAll  bool          // the viewer has asked for more claims
	Hidden   int           // the number of claims that are not shown
	MayBreak bool
	Full     bool            // as in frame
	Victim   *diagnose.Claim // the holder to break, while the page asks for confirmation
}

func (c *Console) lockPage(r *http.Request, s *snapshot, f *frame) error {
	name := r.FormValue("name")
	if keys.CheckName(name) != nil {
		return errNoLock
	}
	p := &lockPage{
		lock:     s.find(name, r.FormValue("kind") == kindSemaphore),
		ShowAll:  r.FormValue("all") != "",
		MayBreak: c.mayBreak(r),
		Full:     f.Full,
	}
	// This also refuses a name that the viewer may not read, which would otherwise look free.
	if err := c.readStore(r.Context(), p); auth.Refused(err) {
		return err
	} else if err != nil {
		p.Fence = "Unknown: " + err.Error()
	}
	p.drawTimeline()
	if i := slices.IndexFunc(p.Holders, func(h diagnose.Claim) bool { return h.Token.String() == r.FormValue("break") }); i >= 0 {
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

// readStore describes the lock's fence in the fenced store, and its last run. It works without a quorum.
func (c *Console) readStore(ctx context.Context, p *lockPage) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := c.client.Etcd().Txn(ctx).Then(
		clientv3.OpGet(c.space.Fence(p.Name), clientv3.WithSerializable()),
		clientv3.OpGet(c.space.Refused(p.Name), clientv3.WithSerializable()),
		clientv3.OpGet(c.space.Record(p.Name, keys.RunKey), clientv3.WithSerializable()),
	).Commit()
	if err != nil {
		return err
	}
	result := func(i int) []*mvccpb.KeyValue { return resp.Responses[i].GetResponseRange().Kvs }

	if refused := result(1); len(refused) > 0 {
		if token, err := keys.ParseRefused(refused[0].Value); err == nil {
			p.Refused = "A late write with token " + token.String()
		}
	}
	if record := result(2); len(record) > 0 && !p.Semaphore {
		p.LastRun = c.lastRun(ctx, p, record[0].Value)
	}
	if len(result(0)) == 0 {
		p.Fence = "None in fencelock’s own store. Other fences are not shown"
		return nil
	}
	fence, err := keys.ParseFence(string(result(0)[0].Value))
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

// drawTimeline adds a lane for each of the last past holders, and of the first current claims.
func (p *lockPage) drawTimeline() {
	maxPast, maxCurrent := shownPast, shownCurrent
	if p.ShowAll {
		maxPast, maxCurrent = maxRows, maxRows
	}
	now := p.snapshot.read
	var past []tenure
	for _, t := range p.snapshot.history.ended {
		if t.lock == p.Name && !p.Semaphore && t.ended.Before(now) { // a later one may still be among the holders
			past = append(past, t)
		}
	}
	p.Hidden = len(past) + len(p.Holders) + len(p.Waiters)
	past = past[max(len(past)-maxPast, 0):]
	holders := p.Holders[:min(len(p.Holders), maxCurrent)]
	waiters := p.Waiters[:min(len(p.Waiters), maxCurrent-len(holders))]
	p.Hidden -= len(past) + len(holders) + len(waiters)

	first := p.Holder().Since
	if len(past) > 0 {
		first = past[0].claimed
	}
	var ahead time.Duration
	if p.Holder().Overdue() > 0 || p.Holder().Manual() {
		ahead = p.Left()
	}
	p.timeline = newTimeline(first, now, ahead)
	p.Unknown = p.x(p.snapshot.history.since)
	if p.Semaphore {
		p.Unknown = p.Now
	}
	for _, t := range past {
		p.addTenure(t)
	}
	for _, h := range holders {
		p.addHolder(h, now)
	}
	for i, w := range waiters {
		p.addWaiter(w, i == 0, now)
	}
}

func (p *lockPage) addTenure(t tenure) {
	how := string(t.how)
	p.Lanes = append(p.Lanes, lane{
		Owner: t.owner,
		Token: t.token.String(),
		State: strings.ToUpper(how[:1]) + how[1:] + " " + t.ended.Format(time.TimeOnly),
		Past:  true,
		Marks: []mark{p.bar(markWait, t.claimed, t.granted), p.bar(markHold, t.granted, t.ended), {Kind: how, X: p.x(t.ended)}},
	})
}

func (p *lockPage) addHolder(h diagnose.Claim, now time.Time) {
	granted := p.snapshot.history.grantTime(h)
	expires := now.Add(timeLeft(h))
	row := lane{Owner: owner(h), Token: h.Token.String(), State: "Holding", Breakable: true}
	row.Marks = []mark{p.bar(markWait, h.Since, granted)}
	switch {
	case h.Overdue() > 0:
		row.State = "Not renewing"
		row.Warn = true
		renewed := now.Add(-min(h.Overdue(), now.Sub(granted)))
		row.Marks = append(row.Marks, p.bar(markHold, granted, renewed), p.bar(markOverdue, renewed, expires))
	case h.Manual():
		row.Marks = append(row.Marks, p.bar(markHold, granted, now), p.bar(markExpected, now, expires))
	default:
		row.Marks = append(row.Marks, p.bar(markHold, granted, now))
	}
	p.Lanes = append(p.Lanes, row)
}

func (p *lockPage) addWaiter(w diagnose.Claim, next bool, now time.Time) {
	row := lane{Owner: owner(w), Token: w.Token.String(), State: "Waiting", Marks: []mark{p.bar(markWait, w.Since, now)}}
	switch {
	case next && len(p.Holders) == 1 && p.Holder().Overdue() > 0:
		free := now.Add(p.Left())
		row.State = "Next, in " + longDuration(p.Left())
		row.Marks = append(row.Marks, p.bar(markWait, now, free), p.bar(markExpected, free, p.to))
	case next:
		row.State = "Next"
	}
	p.Lanes = append(p.Lanes, row)
}
