package checks

import (
	"slices"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// element has the operations on one element of a set, in call order. Each identity is added only once.
type element struct {
	add     *op
	deletes []*op
	shownBy []*op // the lists that show it
}

func (e *element) in(list *op) bool { return slices.Contains(list.Items, e.add.Value) }

// calledAfter returns the operations that began after a moment. ops is in call order.
func calledAfter(ops []*op, at history.Time) []*op {
	return ops[search(ops, func(o *op) bool { return o.Call > at }):]
}

// decidedBefore reports whether a write can no longer be applied after o. A write with an unknown outcome
// is decided once a higher token has been admitted, unless it is an Update, which has no token.
func decidedBefore(write, o *op) bool {
	if acknowledged(write) {
		return write.Return < o.Call
	}
	return write.Mode != history.Update && write.Token < o.Token
}

// set checks whether each list shows what was added, and does not show what was deleted.
// With an unknown outcome, both are possible. But once an element has been seen, it
// stays, and once a higher token has seen that it is missing, it can no longer appear.
func (g *ledger) set(ops []*op) {
	lists := filter(ops, func(o *op) bool { return o.Kind == history.List && acknowledged(o) })
	for _, e := range g.elements(ops) {
		if list := g.firstMiss(e, lists); list != nil {
			g.lose(e.add, list)
		} else {
			g.staysGone(e, lists)
		}
		for _, b := range g.rollbacks {
			g.restored(e, b, lists)
		}
		g.confirmElement(e, lists)
	}
}

// elements groups a set's operations by element, and reports the items that no addition explains.
func (g *ledger) elements(ops []*op) (all []*element) {
	byValue := map[string]*element{}
	for _, o := range ops {
		if o.Kind == history.Add && o.Effective() {
			byValue[o.Value] = &element{add: o}
			all = append(all, byValue[o.Value])
		}
	}

	for _, o := range ops {
		if e := byValue[o.Value]; e != nil && o.Kind == history.Delete && o.Effective() {
			e.deletes = append(e.deletes, o)
		}
		if o.Kind != history.List || !acknowledged(o) {
			continue
		}

		for _, item := range o.Items {
			switch e := byValue[item]; {
			case e == nil || e.add.Call > o.Return:
				g.wrong(o, "read %s, which nobody had added", item)
			case slices.Contains(e.shownBy, o):
				g.wrong(o, "read %s twice", item)
			default:
				e.shownBy = append(e.shownBy, o)
			}
		}
	}
	return all
}

// firstMiss returns a list that must show the element and does not, or nil. Each operation that proves
// the element's presence binds the lists after it, until a deletion or a rollback may intervene.
func (g *ledger) firstMiss(e *element, lists []*op) *op {
	proofs := filter(append([]*op{e.add}, e.shownBy...), acknowledged)
	slices.SortFunc(proofs, byReturn)

	var checked history.Time // earlier proofs have covered the lists up to this moment
	for _, proof := range proofs {
		until := durableUntil(g.rollbacks, proof)
		for _, d := range e.deletes {
			if !decidedBefore(d, proof) {
				until = min(until, d.Call)
			}
		}
		if until <= checked {
			continue
		}
		checked = until

		for _, list := range calledAfter(lists, proof.Return) {
			if list.Call >= until {
				break
			}
			if list.Return < until && !e.in(list) {
				return list
			}
		}
	}
	return nil
}

// staysGone checks that an element that was deleted, or found missing for good, returns only through a rollback.
func (g *ledger) staysGone(e *element, lists []*op) {
	if len(e.shownBy) == 0 {
		return
	}
	first, last := slices.MinFunc(e.shownBy, byReturn), e.shownBy[len(e.shownBy)-1]

	proofs := filter(e.deletes, acknowledged)
	for _, list := range calledAfter(lists, e.add.Call) {
		if list.Call >= last.Call {
			break
		}
		if !e.in(list) && (decidedBefore(e.add, list) || first.Return < list.Call) {
			proofs = append(proofs, list)
		}
	}

	for _, proof := range proofs {
		for _, list := range calledAfter(e.shownBy, proof.Return) {
			switch {
			case list.Return >= durableUntil(g.rollbacks, proof):
				continue
			case proof.Write():
				g.lose(proof, list)
			default:
				g.wrong(list, "read %s, which %s had found to be gone", e.add.Value, proof.Name())
			}
			return
		}
	}
}

// restored checks that the first list after a rollback reflects none of the element's writes that the rollback has undone.
func (g *ledger) restored(e *element, b rollback, lists []*op) {
	after := calledAfter(lists, b.to)
	if len(after) == 0 {
		return
	}
	list := after[0]

	if e.in(list) {
		if b.undoes(e.add) {
			g.wrong(list, "read %s, which was added after the state that the store went back to", e.add.Value)
		}
		return
	}

	saved := func(proof *op) bool {
		return acknowledged(proof) && proof.Return < b.since && list.Return < durableUntil(g.rollbacks, proof)
	}
	mayApply := func(d *op) bool { return d.Call <= list.Return && !b.undoes(d) }
	if !slices.ContainsFunc(e.deletes, mayApply) && (saved(e.add) || slices.ContainsFunc(e.shownBy, saved)) {
		g.lose(e.add, list)
	}
}

// confirmElement records which of an element's writes a later list has confirmed, and which a rollback has undone.
func (g *ledger) confirmElement(e *element, lists []*op) {
	g.confirmed[e.add] = len(calledAfter(e.shownBy, e.add.Return)) > 0
	if after := calledAfter(lists, durableUntil(g.rollbacks, e.add)); len(after) > 0 && len(e.deletes) == 0 {
		g.rolledBack[e.add] = !e.in(after[len(after)-1])
	}

	for _, d := range e.deletes {
		until := durableUntil(g.rollbacks, d)
		if after := calledAfter(lists, d.Return); len(after) > 0 {
			g.confirmed[d] = after[0].Return < until && !e.in(after[0])
		}
		g.rolledBack[d] = len(calledAfter(e.shownBy, until)) > 0
	}
}
