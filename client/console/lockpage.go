package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// lockPage is the data for the page about one lock.
type lockPage struct {
	lock
	*timeline
	Fence    string
	Self     string // the page's own address
	All      bool   // whether the viewer wants to see more than a few claims
	Hidden   int    // how many claims are not shown
	MayBreak bool
	Full     bool   // see frame
	Ask      *lock  // with the holder to break, while the page asks for confirmation
	Queue    *curve // its length in the last hour; nil: there was no queue
	By       string // who has seen that, and since when
}

var errNoLock = errors.New("no lock has this name")

// lockPage returns a view of one lock for one viewer. The view keeps the lock's story
// from call to call.
func (s *Console) lockPage(r *http.Request) view {
	name, semaphore := r.FormValue("name"), r.FormValue("kind") == "semaphore"
	past := &story{client: s.client, name: name, prefix: s.space.Queue(name), reach: historyRead}
	if semaphore {
		past.prefix = s.space.Permits(name)
	}
	return func(r *http.Request, now *scene, f *frame) error {
		if keys.CheckName(name) != nil {
			return errNoLock
		}
		ctx, cancel := context.WithTimeout(r.Context(), 2*answerTime) // other viewers wait for this one
		defer cancel()
		r = r.WithContext(ctx)
		p := &lockPage{lock: lock{Name: name, Semaphore: semaphore, now: now.at}, MayBreak: s.config.Break || loggedIn(r.Context())}
		if i := slices.IndexFunc(now.locks, func(l lock) bool { return l.Name == name && l.Semaphore == semaphore }); i >= 0 {
			p.lock = now.locks[i]
		}
		past.limit, p.Self = p.Limit, p.Link()
		if err := past.read(r.Context(), p.lock); err != nil && !now.known.Before(now.at) {
			return err
		}
		p.All = r.FormValue("all") != ""
		turns, hidden := past.recent(r.Context(), p.All)
		p.Hidden, p.Full = hidden, f.Full
		p.draw(turns, past.from, s.recorder, s.refusals(r, name))
		if past.upTo > 0 { // the viewer may read the queue
			p.remember(s.recorder.all(), past.prefix)
		}
		p.ask(r)
		p.Fence = s.fence(r, name)
		f.View, f.Page, f.Title = "lock", p, name
		if p.Why != "" {
			f.Title = "Stuck: " + name
		}
		return nil
	}
}

// refusals returns, by token, the revision at which a write was last refused, as far back
// as etcd's history goes.
func (s *Console) refusals(r *http.Request, name string) map[fencing.Token]int64 {
	list, before := map[fencing.Token]int64{}, int64(0)
	for range 10 { // two callers with old tokens in turn leave many
		resp, err := s.client.Etcd().Get(r.Context(), s.space.Refused(name), clientv3.WithRev(before))
		if err != nil || len(resp.Kvs) == 0 {
			break
		}
		at := resp.Kvs[0].ModRevision
		before = at - 1
		if token, err := keys.ParseRefused(resp.Kvs[0].Value); err == nil {
			list[token] = max(list[token], at)
		}
	}
	return list
}

func (p *lockPage) draw(turns []*turn, from int64, rec *recorder, refused map[fencing.Token]int64) {
	at, first, ahead := rec.clock(turns), p.now, time.Duration(0)
	if len(turns) > 0 {
		first = at(int64(turns[0].claim.Token))
	}
	if p.Silent() > 0 || p.ByHand() != "" {
		ahead = p.Left()
	}
	p.timeline = newTimeline(first, p.now, ahead)
	if from > 0 {
		p.Unknown = p.x(at(from))
	}
	for _, t := range turns {
		if len(p.Holders) > 0 && t.claim.Token == p.Holders[0].Token && t.granted > max(int64(t.claim.Token), from) {
			p.since = at(t.granted)
		}
		p.add(p.lock, t, at)
		if row := &p.Lanes[len(p.Lanes)-1]; refused[t.claim.Token] > 0 {
			late := at(refused[t.claim.Token])
			row.Marks = append(row.Marks, mark{Kind: "refused", X: p.x(late)})
			row.State = "Write refused " + late.Format("15:04:05")
		}
	}
}

// remember sets the length of the queue in the last hour.
func (p *lockPage) remember(samples []sample, queue string) {
	if slices.ContainsFunc(samples, func(s sample) bool { return s.queues[queue] > 0 }) {
		c := newCurve("Queue", "%.0f", samples, func(s, _ sample) float64 { return float64(s.queues[queue]) })
		p.Queue, p.By = &c, samples[len(samples)-1].by+" since "+clock(samples[0].at)
	}
}

// ask sets the claim to break if the viewer has chosen one, so that the page asks for
// confirmation.
func (p *lockPage) ask(r *http.Request) {
	token, err := fencing.ParseToken(r.FormValue("break"))
	if i := slices.IndexFunc(p.Holders, func(c client.Claim) bool { return c.Token == token }); err == nil && i >= 0 {
		asked := p.of(p.Holders[i])
		p.Ask = &asked
	}
}

func (s *Console) fence(r *http.Request, name string) string {
	resp, err := s.client.Etcd().Get(r.Context(), s.space.Fence(name))
	if err != nil {
		return "Unknown: " + err.Error()
	}
	if len(resp.Kvs) == 0 {
		return "None in fencelock’s own store. Other fences are not shown"
	}
	fence, err := keys.ParseFence(string(resp.Kvs[0].Value))
	switch {
	case err != nil:
		return "Unknown: " + err.Error()
	case fence.IsClosed():
		return fmt.Sprintf("Closed: token %v and all older ones are refused", fence.Token())
	}
	return fmt.Sprintf("%v. Older tokens are refused", fence.Token())
}

// breakLock deletes a claim and redirects to the lock's page.
func (s *Console) breakLock(w http.ResponseWriter, r *http.Request) {
	if !s.config.Break && !loggedIn(r.Context()) {
		http.Error(w, "Log in to break a lock, or start the member with --console-break.", http.StatusForbidden)
		return
	}
	l := lock{Name: r.PostFormValue("name"), Semaphore: r.PostFormValue("kind") == "semaphore"}
	token, err := fencing.ParseToken(r.PostFormValue("token"))
	if err == nil && l.Semaphore {
		err = s.breakPermit(r.Context(), l.Name, token)
	} else if err == nil {
		err = s.client.Break(r.Context(), l.Name, token)
	}
	if err != nil && !errors.Is(err, client.ErrNotHeld) { // ErrNotHeld: the claim has already ended
		s.refuse(w, err)
		return
	}
	http.Redirect(w, r, l.Link(), http.StatusSeeOther)
}

// breakPermit deletes the claim of a semaphore's holder, if it exists. Its session notices
// that within about a second. No fence knows permits.
func (s *Console) breakPermit(ctx context.Context, name string, token fencing.Token) error {
	found, err := s.client.Etcd().Get(ctx, s.space.Permits(name), clientv3.WithPrefix(), clientv3.WithMinCreateRev(int64(token)), clientv3.WithMaxCreateRev(int64(token)))
	if err != nil || len(found.Kvs) == 0 {
		return err
	}
	key := string(found.Kvs[0].Key)
	_, err = s.client.Etcd().Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "=", int64(token))).Then(clientv3.OpDelete(key)).Commit()
	return err
}
