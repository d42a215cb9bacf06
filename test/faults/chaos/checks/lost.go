package checks

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Loss counts what happened to a target's acknowledged writes. Checked, Excused, Unread and Lost
// add up to Acknowledged.
type Loss struct {
	Target       string
	Acknowledged int

	Checked int // a read that began after the acknowledgement showed the write, or one that built on it
	Excused int // no read confirmed the write before a fault was allowed to roll it back
	Unread  int // no read confirmed the write, and no fault explains that
	Lost    int

	Stated int // the checked or excused writes that were found missing after a fault had rolled them back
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
		result.Note += fmt.Sprintf("%s: %d of %d writes checked; ", l.Target, l.Checked, l.Acknowledged)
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
	fenced    bool
	lock      string
	rollbacks []rollback

	confirmed  map[*op]bool // the writes that a later read has shown
	rolledBack map[*op]bool // the writes that are missing, as a fault has stated
	lost       map[*op]bool // the writes that are missing without an excuse
	reported   map[*op]bool // the operations that a violation already names
}

func newLedger(r *run, l *lock) *ledger {
	return &ledger{
		fenced:     l.fenced(),
		lock:       l.name,
		rollbacks:  r.rollbacks(l.target),
		confirmed:  map[*op]bool{},
		rolledBack: map[*op]bool{},
		lost:       map[*op]bool{},
		reported:   map[*op]bool{},
	}
}

func account(r *run) (Result, []Loss) {
	var result Result
	var losses []Loss
	for _, l := range r.locks {
		g := newLedger(r, l)
		if l.workload == "set" {
			g.set(l.data)
		} else {
			for _, reg := range registers(l) {
				g.register(reg)
			}
			g.sums(l)
		}

		if g.fenced {
			result.Counted += len(filter(l.data, acknowledged)) + len(l.audits)
		}
		result.Wrong += g.Wrong
		result.Violations = append(result.Violations, g.Violations...)

		i := slices.IndexFunc(losses, func(s Loss) bool { return s.Target == l.target })
		if i < 0 {
			i = len(losses)
			losses = append(losses, Loss{Target: l.target})
		}
		g.count(l, &losses[i])
	}

	result.Violations = result.Violations[:min(len(result.Violations), maxViolations)]
	return result, losses
}

// count adds a lock's acknowledged writes to the figures of its target.
func (g *ledger) count(l *lock, sum *Loss) {
	for _, o := range l.data {
		if !o.Write() || !acknowledged(o) {
			continue
		}

		sum.Acknowledged++
		switch {
		case g.lost[o]:
			sum.Lost++
		case g.confirmed[o]:
			sum.Checked++
		case durableUntil(g.rollbacks, o) != history.Never:
			sum.Excused++
		default:
			sum.Unread++
		}
		if g.rolledBack[o] && !g.lost[o] {
			sum.Stated++
		}
	}
}

// wrong reports a violation, at most once for each operation.
func (g *ledger) wrong(o *op, format string, args ...any) {
	if g.fenced && !g.reported[o] {
		g.reported[o] = true
		g.violate(o.Call, g.lock, "%s %s", o.Name(), fmt.Sprintf(format, args...))
	}
}

// lose reports a write that had been acknowledged or read, and that a later operation does not reflect.
func (g *ledger) lose(write, later *op) {
	g.lost[write] = true
	if acknowledged(write) {
		g.wrong(write, "was acknowledged and is lost: %s did not see this %s", later.Name(), write.Kind)
	} else {
		g.wrong(write, "was read and is lost: %s did not see this %s", later.Name(), write.Kind)
	}
}

func (g *ledger) sums(l *lock) {
	for _, o := range l.audits {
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
	return slices.ContainsFunc(g.rollbacks, func(b rollback) bool {
		f := b.fault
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

// seen returns the identity that a write stores or a read shows; for a list, the last one.
func seen(o *op) string {
	if o.Write() {
		return o.Value
	}
	if len(o.Items) > 0 {
		return o.Items[len(o.Items)-1]
	}
	return o.Seen
}

// chainEnd returns the operation from which the chain is followed back: the last read or, if
// something was written after it, the last acknowledged write.
func chainEnd(done []*op) *op {
	var read, write *op
	for _, o := range done {
		switch {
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
func (g *ledger) walk(reg *register, end *op) *chain {
	c := &chain{end: end, place: map[string]int{}, values: map[string]*op{}}
	for _, o := range reg.ops {
		if o.Write() && (c.values[o.Value] == nil || acknowledged(o)) {
			c.values[o.Value] = o
		}
	}

	value := seen(end)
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

// register checks the state that a register had before each rollback, and at the end of the run.
// The final state alone says nothing about the writes that a rollback has removed.
func (g *ledger) register(reg *register) {
	for _, b := range g.rollbacks {
		g.registerAt(reg, b.from)
	}
	g.registerAt(reg, history.Never)
}

// registerAt checks the operations that were acknowledged before a moment against the last state among them.
func (g *ledger) registerAt(reg *register, at history.Time) {
	done := filter(reg.ops, func(o *op) bool { return acknowledged(o) && o.Return < at })
	if len(done) == 0 {
		return
	}
	c := g.walk(reg, chainEnd(done))

	for _, o := range done {
		w := c.values[seen(o)]
		if w == nil || c.place[w.Value] > 0 || o.Return >= c.end.Call {
			continue
		}
		if c.end.Return < durableUntil(g.rollbacks, o) {
			g.lose(w, c.end)
		} else {
			g.rolledBack[w] = true
		}
	}

	g.confirm(c, done)
	if g.fenced {
		g.order(c)
		g.reads(reg, c, done)
	}
}

// confirm records which writes of the chain were acknowledged before the last read, and led to what it saw.
func (g *ledger) confirm(c *chain, done []*op) {
	reads := filter(done, func(o *op) bool { return !o.Write() })
	if len(reads) == 0 {
		return
	}

	read := reads[len(reads)-1]
	for _, w := range c.writes[:c.place[seen(read)]] {
		if w.Return < read.Call {
			g.confirmed[w] = true
		}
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
func (g *ledger) reads(reg *register, c *chain, done []*op) {
	asked := filter(done, func(o *op) bool { return !o.Write() })
	done = slices.SortedFunc(slices.Values(done), byReturn)

	shown, next := 0, 0
	for _, o := range asked {
		for ; next < len(done) && done[next].Return < o.Call; next++ {
			shown = max(shown, c.place[seen(done[next])])
		}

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
	case w != nil && at == 0: // registerAt judges the writes that are not in the chain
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
