package recorder

import (
	"cmp"
	"slices"
	"time"

	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// rememberedOwners is the minimum number of lost claims that the tracker remembers, so that it
// can name the owner when a write with such a token is refused.
const rememberedOwners = 10_000

// tracker follows all queues, and turns changes of keys into events. It has no clock and does no I/O.
type tracker struct {
	queues  keys.Table     // keyed by queue prefix, which distinguishes namespaces, locks and semaphores
	limits  map[string]int // semaphore limits, keyed by queue prefix
	held    holders        // the current holders, as events of kind Held
	lost    recent         // claims that have ended without a release
	refused recent         // tokens whose refusal is recorded

	// moreLabels holds the number of labels that the claims in queues have lost, by key. Most claims have no entry.
	moreLabels map[string]int

	// running holds the unfinished runs, keyed by record key. Each value is the event to emit if the lock ends before the run does.
	running map[string]history.Event
}

// recent remembers the owners of recently added claims, in two generations: the newer and the older.
type recent [2]map[id]string

func (r *recent) add(e history.Event) {
	if r[0] == nil || len(r[0]) == rememberedOwners {
		*r = recent{{}, r[0]}
	}
	r[0][idOf(e)] = e.Owner
}

func (r *recent) owner(e history.Event) (owner string, found bool) {
	if owner, found = r[0][idOf(e)]; !found {
		owner, found = r[1][idOf(e)]
	}
	return owner, found
}

// id identifies a claim in the store.
type id struct {
	namespace string
	history.ClaimID
}

func idOf(e history.Event) id { return id{e.Namespace, e.Claim()} }

// holders is the set of granted claims at some point in the history.
type holders map[id]history.Event

// apply updates the set to reflect an event.
func (h holders) apply(e history.Event) {
	switch {
	case e.Kind == history.Held:
		h[idOf(e)] = e
	case e.Kind == history.Acquired:
		e.Acquired, e.AcquiredLate = e.Time, e.Late
		e.Kind, e.Late = history.Held, false
		h[idOf(e)] = e
	case e.Kind.Ends():
		delete(h, idOf(e))
	}
}

// sorted returns the holders in the order of names and tokens.
func (h holders) sorted() []history.Event {
	all := make([]history.Event, 0, len(h))
	for _, e := range h {
		all = append(all, e)
	}
	slices.SortFunc(all, func(a, b history.Event) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Lock, b.Lock), cmp.Compare(a.Token, b.Token),
			cmp.Compare(a.Mode, b.Mode))
	})
	return all
}

// newTracker returns a tracker for the keys of one revision. known has the holders at that or an earlier
// revision, with the times of their grants. A known holder whose key still exists still holds its lock.
func newTracker(state []change, known holders) *tracker {
	t := &tracker{limits: map[string]int{}, held: holders{}, moreLabels: map[string]int{}, running: map[string]history.Event{}}
	slices.SortStableFunc(state, func(a, b change) int { return cmp.Compare(a.token, b.token) })
	for _, c := range state {
		if c.Type == keys.LimitKey || c.Type == keys.RecordKey {
			continue
		}
		claim, moreLabels := c.claim()
		if e, ok := known[idOf(c.event(history.Held, claim))]; ok {
			e.Labels, e.MoreLabels = claim.Labels, moreLabels // the files may be from a version that kept none
			t.held.apply(e)
		}
	}

	t.applyRevision(nil, state, time.Time{}, false) // the grant times of the remaining holders are unknown
	return t
}

func (t *tracker) holders() []history.Event { return t.held.sorted() }

// apply applies the changes of whole revisions, and returns their events. late reports whether
// a revision may be much older than now.
func (t *tracker) apply(changes []change, now time.Time, late func(revision int64) bool) []history.Event {
	events := make([]history.Event, 0, len(changes)/2)
	for len(changes) > 0 {
		n := 1
		for n < len(changes) && changes[n].revision == changes[0].revision {
			n++
		}
		events = t.applyRevision(events, changes[:n], now, late(changes[0].revision))
		changes = changes[n:]
	}
	return events
}

// applyRevision appends the events of one revision. All claims end before any is granted: a waiter that
// is deleted together with the holder has never held.
func (t *tracker) applyRevision(events []history.Event, changes []change, now time.Time, late bool) []history.Event {
	emit := func(e history.Event) {
		e.Time, e.Late = now, late
		t.held.apply(e)
		events = append(events, e)
	}

	var evidence *evidence
	for _, c := range changes {
		switch isClaim := c.Type == keys.ClaimKey || c.Type == keys.PermitKey; {
		case isClaim && !c.deleted:
			claim, moreLabels := c.claim()
			t.queues.Put(claim)
			delete(t.moreLabels, c.key)
			if moreLabels > 0 {
				t.moreLabels[c.key] = moreLabels
			}
		case isClaim:
			if evidence == nil {
				evidence = evidenceIn(changes)
			}
			if e, ok := t.remove(c, evidence); ok {
				emit(e)
				if run, ok := t.interrupt(c, e); ok {
					emit(run)
				}
			}
		case c.Type == keys.LimitKey && c.deleted:
			delete(t.limits, c.queue())
		case c.Type == keys.LimitKey:
			t.limits[c.queue()], _ = keys.ParseLimit(c.value) // an invalid limit admits nobody
		}
	}

	for _, c := range changes {
		switch {
		case c.Type == keys.ClaimKey, c.Type == keys.PermitKey, c.Type == keys.LimitKey:
			queue := c.queue()
			for _, claim := range t.queues.Grant(queue, keys.Rule{Semaphore: c.Type != keys.ClaimKey, Permits: t.limits[queue]}) {
				e := c.event(history.Acquired, claim)
				e.User, e.Reason = claim.User, claim.Reason
				e.Labels, e.MoreLabels = claim.Labels, t.moreLabels[claim.Key]
				if _, already := t.held[idOf(e)]; !already {
					emit(e)
				}
			}
		case c.isAudit() && !c.deleted:
			if v, err := keys.DecodeAudit(c.value); err == nil {
				emit(history.Event{
					Revision:   c.revision,
					Kind:       history.Admin,
					User:       abridge(v.User),
					Action:     abridge(v.Action),
					Detail:     abridge(v.Detail),
					Performed:  v.Performed,
					Permission: omitIfLong(v.Permission),
				})
			}
		case c.Type == keys.NoteKey && !c.deleted && c.key == c.Space.Refused(c.Name):
			if token, err := keys.ParseRefused(c.value); err == nil {
				e := c.event(history.Refused, keys.Claim{Token: token})
				former, _ := t.lost.owner(e)
				e.Owner = cmp.Or(t.held[idOf(e)].Owner, former)
				if _, repeated := t.refused.owner(e); !repeated {
					t.refused.add(e)
					emit(e)
				}
			}
		}
	}

	for _, c := range changes {
		if c.isRun() {
			if e, ok := t.followRun(c); ok {
				emit(e)
			}
		}
	}
	return events
}

// followRun notes the start of a run, or returns the event for its outcome. Anybody who may use the lock can write
// the record, so only a run of the present holder counts, and its owner is taken from the claim.
func (t *tracker) followRun(c change) (_ history.Event, ok bool) {
	started := t.running[c.key]
	delete(t.running, c.key)
	run, err := keys.ParseRun(c.value)
	if c.deleted || err != nil {
		return history.Event{}, false
	}

	e := c.event(history.Ran, keys.Claim{Token: run.Token})
	holder, holds := t.held[idOf(e)]
	if !holds {
		return history.Event{}, false
	}

	e.Owner, e.Tick = holder.Owner, run.Tick
	if run.Outcome == keys.Running {
		t.running[c.key] = e
		return history.Event{}, false
	}
	e.Outcome, e.Reason = run.Outcome, abridge(run.Error)
	return e, started.Token == run.Token
}

// interrupt returns the event for the run that a claim leaves unfinished when it ends, if there is one.
func (t *tracker) interrupt(c change, end history.Event) (_ history.Event, ok bool) {
	if len(t.running) == 0 {
		return history.Event{}, false
	}
	key := c.Space.Record(c.Name, keys.RunKey)
	e, ok := t.running[key]
	if !ok || idOf(e) != idOf(end) {
		return history.Event{}, false
	}

	delete(t.running, key)
	e.Revision, e.Outcome = end.Revision, keys.Interrupted
	switch end.Kind {
	case history.Broken:
		e.Reason = cmp.Or(end.Reason, "its lock was broken")
	case history.Expired:
		e.Reason = "its lock has expired"
	default:
		e.Reason = "its lock has ended before it recorded an outcome"
	}
	return e, true
}

// remove removes a claim that was deleted, and returns the event for its end. The end of a waiter
// is an event only if the waiter was broken.
func (t *tracker) remove(c change, from *evidence) (_ history.Event, ok bool) {
	moreLabels := t.moreLabels[c.key]
	delete(t.moreLabels, c.key)
	claim, ok := t.queues.Remove(c.key)
	if !ok {
		return history.Event{}, false
	}

	e := c.event(history.Broken, claim)
	holder, held := t.held[idOf(e)]
	e.Acquired, e.AcquiredLate = holder.Acquired, holder.AcquiredLate
	e.Waiting = !held

	record, recorded := from.breaks[idOf(e)]
	switch sealPut, sealDeleted := from.seals.Of(c.Space, claim, c.revision); {
	case recorded:
		e.User, e.By, e.Reason = record.User, record.By, record.Reason
	case !held:
		return history.Event{}, false
	case sealPut:
		e.Kind, e.User = history.Released, from.user
		return e, true
	case sealDeleted:
		e.Kind = history.Expired
	default: // a release in a full store looks the same as a delete with another tool
		e.Kind = history.Ended
	}

	// A loss is searched for without its acquisition, and a break is kept for longer, so the labels are repeated.
	e.Labels, e.MoreLabels = claim.Labels, moreLabels
	t.lost.add(e)
	return e, true
}

// evidence is what a revision shows about how its claims have ended. Nothing else counts, such as
// an alarm: members read a revision at different times, and must agree.
type evidence struct {
	seals  keys.SealChanges
	breaks map[id]keys.BreakValue
	user   string // the user stamped on the seals; a revision has one user, even if it has several sessions
}

func evidenceIn(changes []change) *evidence {
	found := &evidence{seals: make(keys.SealChanges, len(changes)/2), breaks: map[id]keys.BreakValue{}}
	for _, c := range changes {
		switch {
		case c.Type == keys.SealKey:
			found.seals.Note(c.Space, c.key, c.revision, !c.deleted)
			if found.user == "" {
				found.user = abridge(keys.ParseSeal(c.key, c.value, c.lease).User)
			}
		case c.Type == keys.BreakKey && !c.deleted:
			name, semaphore, token, _ := c.Space.BreakOf(c.key)
			broken := id{namespaceOf(c.Space), history.ClaimID{Lock: name, Semaphore: semaphore, Token: token}}
			found.breaks[broken], _ = keys.DecodeBreak(c.value) // an invalid record names nobody
		}
	}
	return found
}

// queue returns the prefix of the queue that a claim or a limit belongs to.
func (c change) queue() string {
	if c.Type == keys.ClaimKey {
		return c.Space.Queue(c.Name)
	}
	return c.Space.Permits(c.Name)
}

// claim returns the claim that was put, with no more of its value than the history needs, and the number of labels that it lacks.
func (c change) claim() (_ keys.Claim, moreLabels int) {
	whole := keys.DecodeClaim(c.value)
	value := keys.ClaimValue{
		Claimant: keys.Claimant{Owner: abridge(whole.Owner), Reason: abridge(whole.Reason)},
		Mode:     whole.Mode,
		Seal:     whole.Seal,
	}
	value.Labels, moreLabels = abridgeLabels(whole.Labels)
	if c.lease != 0 { // see keys.Stamp
		value.User = abridge(whole.User)
	}
	if c.Type == keys.PermitKey {
		value.Mode = keys.Permit
	}
	return keys.Claim{ClaimValue: value, Lock: c.queue(), Key: c.key, Token: c.token, Lease: c.lease}, moreLabels
}

// event returns an event of the given kind for a claim on the change's lock. It leaves the time unset.
func (c change) event(kind history.Kind, claim keys.Claim) history.Event {
	return history.Event{
		Revision:  c.revision,
		Kind:      kind,
		Namespace: namespaceOf(c.Space),
		Lock:      c.Name,
		Mode:      claim.Mode,
		Token:     claim.Token,
		Owner:     claim.Owner,
	}
}

// namespaceOf returns the Namespace of a space's events.
func namespaceOf(space keys.Space) string {
	if space.String() == keys.DefaultNamespace {
		return ""
	}
	return space.String()
}
