package checks

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Loss counts what happened to a target's acknowledged writes.
type Loss struct {
	Target       string
	Acknowledged int
	Lost         int
	Stated       int // lost as stated by a fault; not in Lost
}

// Losses counts, per target, the acknowledged writes that are lost.
func Losses(in Input) []Loss {
	_, losses := account(newRun(in))
	return losses
}

func checkLostWrites(r *run, result *Result) {
	found, losses := account(r)
	result.Counted, result.Wrong, result.Violations = found.Counted, found.Wrong, found.Violations

	for _, l := range losses {
		if l.Target != history.Control && l.Acknowledged == 0 && r.asksForWrites(l.Target) {
			result.violate(0, "", "no write to %s was acknowledged", l.Target)
		}
		result.Note += fmt.Sprintf("%s: %d acknowledged, %d lost, %d lost as stated; ", l.Target, l.Acknowledged, l.Lost, l.Stated)
	}
}

const fewWrites = 10

// asksForWrites reports whether more than a few writes to a target were attempted.
func (r *run) asksForWrites(target string) bool {
	n := 0
	for _, l := range r.locks {
		if l.target == target {
			n += len(filter(l.data, (*op).Write))
		}
	}
	return n > fewWrites
}

// ledger records what happened to writes. The control's losses count, but not as
// violations.
type ledger struct {
	Result
	Loss
	fenced    bool
	lock      string
	rollbacks []*history.Fault
}

func account(r *run) (Result, []Loss) {
	var result Result
	var losses []Loss
	for _, l := range r.locks {
		g := &ledger{fenced: l.fenced(), lock: l.name, rollbacks: r.rollbacks(l.target)}
		if l.workload == "set" {
			g.set(l.data)
		} else {
			for _, reg := range registers(l) {
				g.register(reg)
			}
			g.sums(l)
		}

		if g.fenced {
			result.Counted += g.Counted
		}
		result.Wrong += g.Wrong
		result.Violations = append(result.Violations, g.Violations...)

		i := slices.IndexFunc(losses, func(s Loss) bool { return s.Target == l.target })
		if i < 0 {
			i = len(losses)
			losses = append(losses, Loss{Target: l.target})
		}
		losses[i].Acknowledged += g.Acknowledged
		losses[i].Lost += g.Lost
		losses[i].Stated += g.Stated
	}

	result.Violations = result.Violations[:min(len(result.Violations), maxViolations)]
	return result, losses
}

func (g *ledger) wrong(o *op, format string, args ...any) {
	if g.fenced {
		g.violate(o.Call, g.lock, "%s %s", o.Name(), fmt.Sprintf(format, args...))
	}
}

func (g *ledger) lose(o *op, format string, args ...any) {
	if stated(g.rollbacks, o) {
		g.Stated++
		return
	}
	g.Lost++
	g.wrong(o, format, args...)
}

func (g *ledger) sums(l *lock) {
	for _, o := range l.audits {
		g.Counted++
		if o.Sum != 0 {
			g.wrong(o, "read accounts with a sum of %d, not 0", o.Sum)
		}
	}

	if l.workload == "bank" {
		g.bank(l)
	}
}

// bank checks that each state of a bank has the same sum as the state that its transfer had read.
//
// Only a torn transfer may change the sum, so only the state written by such a transfer may differ. In that
// state, two accounts have balances from before the rollback, and the others have balances from after it.
// No balance is negative, so the new sum is at most the sums of both states added together.
func (g *ledger) bank(l *lock) {
	transfers := map[string]*op{} // transfers, keyed by the state that they wrote
	for _, o := range filter(l.data, (*op).Effective) {
		transfers[o.Value] = o
	}

	reads := map[string]*op{} // the first read of each state
	var opening *op           // the very first read
	var highest int64
	for _, o := range l.data {
		if o.Kind != history.List || !acknowledged(o) || o.Seen == "" {
			continue
		}

		g.Counted++
		opening = cmp.Or(opening, o)
		before, torn := reads[o.Seen], false
		if before == nil {
			reads[o.Seen] = o
			before = opening
			if w := transfers[o.Seen]; w != nil && reads[w.Prev] != nil {
				before = reads[w.Prev]
				torn = o.Sum != before.Sum && g.torn(l, w)
			}
		}

		switch {
		case o.Sum == before.Sum:
		case !torn:
			g.wrong(o, "read a sum of %d, but %s had read %d", o.Sum, before.Name(), before.Sum)
		case o.Sum < 0 || o.Sum > before.Sum+highest:
			g.wrong(o, "read a sum of %d, but a rollback explains only 0 to %d", o.Sum, before.Sum+highest)
		}
		highest = max(highest, o.Sum)
	}
}

// torn reports whether the holder of a transfer has read before a database was rolled back, and written
// after it. A restore of the cluster tears nothing, because it ends all locks.
func (g *ledger) torn(l *lock, w *op) bool {
	return slices.ContainsFunc(g.rollbacks, func(f *history.Fault) bool {
		return !f.Cost.Sessions && w.Return > f.Cost.SinceEnd && slices.ContainsFunc(l.data, func(o *op) bool {
			return o.Kind == history.List && holdOf(o) == holdOf(w) && o.Seen == w.Prev && o.Call < f.Cost.SinceEnd
		})
	})
}

// register has the operations on one of a lock's registers or lists.
type register struct {
	key  string
	list bool
	ops  []*op // acknowledged reads and effective writes, in call order
}

// registers groups a lock's operations by register. A bank is one register: "last".
func registers(l *lock) []*register {
	var all []*register
	byKey := map[string]*register{}
	for _, o := range l.data {
		if !o.Effective() && !acknowledged(o) {
			continue
		}

		key := o.Key
		if l.workload == "bank" {
			key = "last"
		}
		reg := byKey[key]
		if reg == nil {
			reg = &register{key: key}
			byKey[key] = reg
			all = append(all, reg)
		}

		reg.list = reg.list || (o.Kind == history.Get && len(o.Items) > 0)
		reg.ops = append(reg.ops, o)
	}
	return all
}

// seen returns the identity that a read shows; for a list, the last one.
func seen(o *op) string {
	if len(o.Items) > 0 {
		return o.Items[len(o.Items)-1]
	}
	return o.Seen
}

// last returns the operation from which the chain is followed back: the last read or, if
// something was written after it, the last acknowledged write.
func (reg *register) last() *op {
	var read, write *op
	for _, o := range reg.ops {
		switch {
		case !acknowledged(o):
		case !o.Write():
			read = o
		case write == nil || byToken(write, o) < 0:
			write = o
		}
	}

	if read == nil || (write != nil && write.Call > read.Return) {
		return write
	}
	return read
}

// chain has the writes that led to the last state, in order.
type chain struct {
	end    *op
	writes []*op
	place  map[string]int // each identity's position in writes, starting at 1; 0 is the initial state
	values map[string]*op // every effective write, in the chain or not
}

// walk follows the chain backwards: each write names the identity it replaced.
func (g *ledger) walk(reg *register) *chain {
	c := &chain{end: reg.last(), place: map[string]int{}, values: map[string]*op{}}
	for _, o := range reg.ops {
		if o.Write() && (c.values[o.Value] == nil || acknowledged(o)) {
			c.values[o.Value] = o
		}
	}
	if c.end == nil {
		return c
	}

	value := seen(c.end)
	if c.end.Write() {
		value = c.end.Value
	}
	for value != "" {
		w := c.values[value]
		if w == nil || c.place[value] != 0 {
			g.wrong(c.end, "leads back to %s, which no effective write of %s stored, or which occurs twice", value, reg.key)
			break
		}
		c.place[value] = -1
		c.writes = append(c.writes, w)
		value = w.Prev
	}

	slices.Reverse(c.writes)
	for i, w := range c.writes {
		c.place[w.Value] = i + 1
	}
	return c
}

func (g *ledger) register(reg *register) {
	c := g.walk(reg)
	for _, o := range reg.ops {
		if !o.Write() || !acknowledged(o) {
			continue
		}
		g.Counted++
		g.Acknowledged++
		if c.place[o.Value] == 0 && o.Return < c.end.Call {
			g.lose(o, "was acknowledged and is lost: %s of %s, over %q", o.Value, reg.key, o.Prev)
		}
	}

	if g.fenced {
		g.order(c)
		g.reads(reg, c)
	}
}

// order checks that the chain's writes are in token order and in time order.
func (g *ledger) order(c *chain) {
	fenced := filter(c.writes, func(w *op) bool { return w.Mode != history.Update })
	for i, w := range fenced {
		if i > 0 && fenced[i-1].Token > w.Token {
			g.wrong(w, "with token %d comes after %s with token %d", w.Token, fenced[i-1].Name(), fenced[i-1].Token)
		}
	}

	earliest := history.Never
	for _, w := range slices.Backward(c.writes) {
		if earliest < w.Call {
			g.wrong(w, "comes before a write that was acknowledged before it was sent")
		}
		if acknowledged(w) {
			earliest = min(earliest, w.Return)
		}
	}
}

// reads checks that each read shows everything acknowledged or read before it.
func (g *ledger) reads(reg *register, c *chain) {
	done := filter(reg.ops, acknowledged)
	asked := filter(done, func(o *op) bool { return !o.Write() })
	slices.SortFunc(done, byReturn)

	shown, next := 0, 0
	for _, o := range asked {
		for ; next < len(done) && done[next].Return < o.Call; next++ {
			value := done[next].Value
			if !done[next].Write() {
				value = seen(done[next])
			}
			shown = max(shown, c.place[value])
		}

		g.Counted++
		g.read(reg, c, o, shown)
	}
}

func (g *ledger) read(reg *register, c *chain, o *op, shown int) {
	value := seen(o)
	w, at := c.values[value], c.place[value]
	switch {
	case value != "" && w == nil:
		g.wrong(o, "read %s, which no effective write of %s stored", value, reg.key)
	case w != nil && w.Call > o.Return:
		g.wrong(o, "read %s before it was written", value)
	case w != nil && at == 0:
		if !acknowledged(w) && w.Call < c.end.Call && !stated(g.rollbacks, w) {
			g.wrong(o, "read %s, of unknown outcome, which is gone", value)
		}
	case at < shown:
		g.wrong(o, "read %q from %s, but %s was acknowledged or read earlier", value, reg.key, c.writes[shown-1].Value)
	case reg.list && !c.shows(o.Items, at):
		g.wrong(o, "read %d items that are not the first %d of %s", len(o.Items), at, reg.key)
	}
}

// shows reports whether items are the first elements of the chain, up to at.
func (c *chain) shows(items []string, at int) bool {
	return slices.EqualFunc(c.writes[:at], items, func(w *op, item string) bool { return w.Value == item })
}

// element is what is known about one element of a set. Each identity is added only once.
type element struct {
	add      *op
	deletes  []*op
	from     history.Time // when the element must become visible to every reader, barring a deletion
	gone     history.Time // the time after which no reader may see the element
	survived int64        // the highest token that has seen it
	missed   bool         // a violation was already reported
	free     bool         // a fault has stated that it may be lost, or come back
	healed   history.Time // when the last such fault was over
}

// mayBeGone reports whether a deletion may have been applied before o returned. A deletion with an unknown
// outcome is ruled out once a higher token has seen the element, unless it was an Update, which has no token.
func (e *element) mayBeGone(o *op) bool {
	return slices.ContainsFunc(e.deletes, func(d *op) bool {
		return d.Call <= o.Return && (acknowledged(d) || d.Mode == history.Update || d.Token >= e.survived)
	})
}

type set struct {
	all  map[string]*element
	must map[string]*element // the elements that readers must see, unless they have been deleted since
	open map[string]*element // the elements whose addition has an unknown outcome
}

// set checks whether each list shows what was added, and does not show what was deleted.
// With an unknown outcome, both are possible. But once an element has been seen, it
// stays, and once a higher token has seen that it is missing, it can no longer appear.
func (g *ledger) set(ops []*op) {
	s := g.elements(ops)

	next := 0
	var last *op
	adds := filter(ops, func(o *op) bool { return o.Kind == history.Add && o.Effective() })
	for _, o := range ops {
		if o.Kind != history.List || !acknowledged(o) {
			continue
		}
		for ; next < len(adds) && adds[next].Call < o.Call; next++ {
			e := s.all[adds[next].Value]
			switch {
			case e.free:
			case e.from != history.Never:
				s.must[e.add.Value] = e
			default:
				s.open[e.add.Value] = e
			}
		}

		g.Counted++
		g.listed(s, o)
		last = o
	}

	g.freed(s, last)
	lists := filter(ops, func(o *op) bool { return o.Kind == history.List && acknowledged(o) })
	for _, value := range slices.Sorted(maps.Keys(s.all)) {
		if e := s.all[value]; e.free && e.add != nil && acknowledged(e.add) {
			g.afterRollback(e, lists)
		}
	}
}

// afterRollback checks an element that a rollback may have lost or brought back. Once the rollback is
// over, the element must not reappear, and may disappear only by a deletion.
func (g *ledger) afterRollback(e *element, lists []*op) {
	after := max(e.healed, e.add.Return)
	deletes := filter(e.deletes, func(d *op) bool { return d.Return > e.healed })

	var shown *op
	gone := history.Never
	for _, d := range deletes {
		if acknowledged(d) && d.Call > after {
			gone = min(gone, d.Return)
		}
	}

	for _, o := range lists[search(lists, func(o *op) bool { return o.Call > after }):] {
		present := slices.Contains(o.Items, e.add.Value)
		deleted := slices.ContainsFunc(deletes, func(d *op) bool { return d.Call <= o.Return })
		switch {
		case present && gone < o.Call:
			g.wrong(o, "read %s, which was gone after the rollback", e.add.Value)
			return
		case present:
			shown = cmp.Or(shown, o)
		case shown != nil && shown.Return < o.Call && !deleted:
			g.wrong(e.add, "has outlasted a rollback and is lost: %s did not see it", o.Name())
			return
		default:
			gone = min(gone, o.Return)
		}
	}
}

// freed counts what is lost as stated: elements that the last list does not show.
func (g *ledger) freed(s *set, last *op) {
	if last == nil {
		return
	}
	for value, e := range s.all {
		if e.free && e.from < last.Call && len(e.deletes) == 0 && !slices.Contains(last.Items, value) {
			g.Stated++
		}
	}
}

func (g *ledger) elements(ops []*op) *set {
	s := &set{all: map[string]*element{}, must: map[string]*element{}, open: map[string]*element{}}
	for _, o := range ops {
		if !o.Effective() {
			continue
		}
		if acknowledged(o) {
			g.Counted++
			g.Acknowledged++
		}

		e := s.all[o.Value]
		if e == nil {
			e = &element{from: history.Never, gone: history.Never}
			s.all[o.Value] = e
		}

		for _, f := range g.rollbacks {
			if stated([]*history.Fault{f}, o) {
				e.free = true
				e.healed = max(e.healed, f.Healed)
			}
		}
		e.take(o)
	}
	return s
}

func (e *element) take(o *op) {
	switch {
	case o.Kind == history.Delete:
		e.deletes = append(e.deletes, o)
		if acknowledged(o) {
			e.gone = min(e.gone, o.Return)
		}
	default:
		e.add = o
		if acknowledged(o) {
			e.from = o.Return
		}
	}
}

// listed compares one list with what is known, and learns from it.
func (g *ledger) listed(s *set, o *op) {
	shown := make(map[string]bool, len(o.Items))
	for _, item := range o.Items {
		if shown[item] {
			g.wrong(o, "read %s twice", item)
		}
		shown[item] = true
		g.present(s, o, item)
	}

	for value, e := range s.must {
		if shown[value] || e.from >= o.Call {
			continue
		}
		if e.mayBeGone(o) { // a deletion is final, because no element is added twice
			e.gone = min(e.gone, o.Return)
			delete(s.must, value)
			continue
		}
		delete(s.must, value)
		g.miss(e, o)
	}

	for value, e := range s.open {
		if shown[value] || e.add.Token >= o.Token || e.add.Mode == history.Update { // an Update has no token to overtake
			continue
		}
		delete(s.open, value) // overtaken: it can no longer appear
		e.gone = min(e.gone, o.Return)
	}
}

// miss reports, once per element, that a list does not show an element that it must show.
func (g *ledger) miss(e *element, o *op) {
	switch {
	case e.missed:
	case acknowledged(e.add):
		g.lose(e.add, "was acknowledged and is lost: %s did not see it", o.Name())
	default:
		g.wrong(e.add, "was read and is lost: %s did not see it", o.Name())
	}
	e.missed = true
}

// present records that a list shows an element.
func (g *ledger) present(s *set, o *op, item string) {
	e := s.all[item]
	if e == nil || e.add == nil || e.add.Call > o.Return {
		g.wrong(o, "read %s, which nobody had added", item)
		return
	}
	if e.free {
		return
	}

	if e.gone < o.Call && !e.missed {
		e.missed = true
		g.Lost++
		g.wrong(o, "read %s, which was gone", item)
	}

	e.survived = max(e.survived, o.Token)
	if e.from > o.Return {
		e.from = o.Return
		s.must[item] = e
		delete(s.open, item)
	}
}
