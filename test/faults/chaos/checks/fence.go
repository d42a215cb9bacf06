package checks

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/internal/model"
)

func checkFences(r *run, result *Result) {
	for _, l := range r.locks {
		if l.fenced() {
			result.fence(l, r.rollbacks(l.target))
		}
	}
}

// fence follows the highest token that one guard has admitted.
func (result *Result) fence(l *lock, rollbacks []rollback) {
	admitted := filter(l.data, func(o *op) bool { return acknowledged(o) && !shared(o) && o.Token != 0 })
	done := slices.SortedFunc(slices.Values(admitted), byReturn)

	var highest int64
	var by string
	next := 0
	all := rollbacks
	for _, o := range admitted {
		for len(rollbacks) > 0 && rollbacks[0].to < o.Call {
			highest, by = fenceAfterRollback(l, done, rollbacks[0])
			for next < len(done) && done[next].Return <= rollbacks[0].to {
				next++
			}
			rollbacks = rollbacks[1:]
		}

		for ; next < len(done) && done[next].Return < o.Call; next++ {
			if d := done[next]; d.Token > highest && !overlapsRollback(all, d) {
				highest, by = d.Token, d.Name()
			}
		}

		// An operation that may fall on either side of a rollback must pass the lower of the two fences.
		fence, raisedBy := highest, by
		for _, b := range rollbacks {
			if !b.within(o.Call, o.Return) {
				break
			}
			if after, name := fenceAfterRollback(l, done, b); after < fence {
				fence, raisedBy = after, name
			}
		}

		result.Counted++
		if o.Token < fence {
			result.violate(o.Return, l.name, "%s %s with token %d was admitted after %s had raised the fence to %d",
				o.Name(), o.Kind, o.Token, raisedBy, fence)
		}
	}
}

// overlapsRollback reports whether the operation may fall on either side of its target's rollback.
func overlapsRollback(rollbacks []rollback, o *op) bool {
	return slices.ContainsFunc(rollbacks, func(b rollback) bool { return b.within(o.Call, o.Return) })
}

// fenceAfterRollback returns the minimum fence after a rollback: above every earlier token
// for the lock service itself, and the fence at the rollback point for other targets.
func fenceAfterRollback(l *lock, done []*op, b rollback) (highest int64, by string) {
	if l.target == "kv" {
		for _, o := range l.grants {
			if o.Return < b.from && o.Token+1 > highest {
				highest, by = o.Token+1, b.fault.Kind
			}
		}
		return highest, by
	}

	for _, o := range done {
		if o.Return < b.since && o.Token > highest {
			highest, by = o.Token, o.Name()
		}
	}
	return highest, by
}

func withoutEffect(o *op) bool { return o.Outcome == history.Refused || o.Outcome == history.Failed }

func checkRefusedWrites(r *run, result *Result) {
	for _, l := range r.locks {
		reported := map[string]bool{} // one report per value is enough
		examine := func(o *op, value string) {
			w := r.values[value]
			if w == nil || !withoutEffect(w) || w.Lock != l.name || reported[value] {
				return
			}
			reported[value] = true
			result.violate(o.Return, l.name, "%s was refused (%s), but %s %s saw its value", w.Name(), w.Reason, o.Name(), o.Kind)
		}

		for _, o := range l.data {
			if withoutEffect(o) {
				if o.Write() {
					result.Counted++
				}
				continue
			}
			examine(o, o.Prev)
			examine(o, o.Seen)
			for _, item := range o.Items {
				examine(o, item)
			}
		}
	}
}

// modelTimeout is how long porcupine may take for one kind of model.
const modelTimeout = time.Minute

func checkTokens(r *run, result *Result) {
	for _, l := range r.locks {
		twice := map[int64]*op{}
		// The history does not have the tokens of shared holders.
		exclusive := filter(l.grants, func(o *op) bool { return !shared(o) })
		done := slices.SortedFunc(slices.Values(exclusive), byReturn)

		var highest *op // the grant with the highest token returned so far
		next := 0
		for _, o := range exclusive {
			result.Counted++
			for ; next < len(done) && done[next].Return < o.Call; next++ {
				if highest == nil || done[next].Token > highest.Token {
					highest = done[next]
				}
			}

			if o.Token <= 0 {
				result.violate(o.Return, l.name, "%s was granted no token", o.Name())
			}
			if highest != nil && highest.Token >= o.Token {
				result.violate(o.Return, l.name, "%s was granted token %d after %s had %d",
					o.Name(), o.Token, highest.Name(), highest.Token)
			}
			if other := twice[o.Token]; other != nil {
				result.violate(o.Return, l.name, "%s and %s were both granted token %d", other.Name(), o.Name(), o.Token)
			}
			twice[o.Token] = o
		}
	}
}

func checkModels(r *run, result *Result) {
	var plain, lists []model.Op
	for _, l := range r.locks {
		if l.fenced() && l.workload != "set" {
			one, other := translate(l, r.rollbacks(l.target))
			plain, lists = append(plain, one...), append(lists, other...)
		}
	}

	result.model("registers", model.Check(plain, modelTimeout))
	result.model("lists", model.Check(lists, modelTimeout))
}

// model adds a model's findings. A timeout also counts as a failure.
func (result *Result) model(name string, report model.Report) {
	result.Counted += report.Ops
	result.Note += fmt.Sprintf("%s: %d operations in %d parts, the longest %d, in %s; ",
		name, report.Ops, report.Parts, report.Longest, seconds(report.Took))
	for _, f := range report.Findings {
		result.violate(history.Time(f.From), lockOf(f.Guard), "the model of %s says %s to %d operations on %s until %d",
			name, f.Verdict, f.Ops, f.Key, f.To)
	}
}

// translate converts one lock's operations for the model, with registers and lists
// separate. It omits refused operations, which other checks examine.
func translate(l *lock, rollbacks []rollback) (plain, lists []model.Op) {
	ends := settled(l)
	for _, reg := range registers(l) {
		list := strings.HasPrefix(reg.key, "list/")
		for _, o := range reg.ops {
			m := describe(o, list)
			m.Guard, m.Key, m.Return = l.name, reg.key, int64(ends[o])
			if list {
				lists = append(lists, assignToEras(m, rollbacks)...)
			} else {
				plain = append(plain, assignToEras(m, rollbacks)...)
			}
		}
	}

	return withUnknownStart(plain, rollbacks), withUnknownStart(lists, rollbacks)
}

// settled returns the latest time at which each operation may take effect. An operation with an unknown
// outcome is settled when its holder's next acknowledged operation returns, which has to wait for it.
func settled(l *lock) map[*op]history.Time {
	ends := make(map[*op]history.Time, len(l.data))
	next := map[hold]*op{} // the next acknowledged operation
	for _, o := range slices.Backward(l.data) {
		ends[o] = o.Return
		if o.Outcome == history.Unknown {
			ends[o] = history.Never
			if n := next[holdOf(o)]; n != nil && n.Call > o.Return {
				ends[o] = n.Return
			}
		}
		if acknowledged(o) {
			next[holdOf(o)] = o
		}
	}
	return ends
}

func describe(o *op, list bool) model.Op {
	m := model.Op{Token: o.Token, Kind: model.Read, Call: int64(o.Call), Unknown: !acknowledged(o)}
	switch {
	case o.Write() && list:
		m.Kind, m.Value, m.Prev = model.Append, o.Value, o.Prev
	case o.Write():
		m.Kind, m.Value = model.Write, o.Value
	case list:
		m.Items = o.Items
	default:
		m.Value = o.Seen
	}

	if shared(o) {
		m.Token = 0
	}
	return m
}

// assignToEras assigns an operation to the eras that it may belong to: a fault that rolls back
// the target ends one era and begins another. An operation in several eras has an unknown
// outcome in each, and a read in several eras proves nothing.
func assignToEras(m model.Op, rollbacks []rollback) []model.Op {
	first, last := 0, 0
	for _, b := range rollbacks {
		if int64(b.to) < m.Call {
			first++
		}
		if int64(b.from) <= m.Return {
			last++
		}
	}

	if first == last {
		m.Guard = era(m.Guard, first)
		return []model.Op{m}
	}
	if m.Kind == model.Read {
		return nil
	}

	var all []model.Op
	guard := m.Guard
	m.Unknown, m.Return = true, model.Never
	for i := first; i <= last; i++ {
		m.Guard = era(guard, i)
		all = append(all, m)
	}
	return all
}

func era(guard string, n int) string {
	if n == 0 {
		return guard
	}
	return fmt.Sprintf("%s@%d", guard, n)
}

// withUnknownStart adds an entry before each history of a later era: its initial state is unknown.
func withUnknownStart(ops []model.Op, rollbacks []rollback) []model.Op {
	if len(rollbacks) == 0 {
		return ops
	}

	var starts []model.Op
	seen := map[[2]string]bool{}
	for _, o := range ops {
		if at := [2]string{o.Guard, o.Key}; strings.Contains(o.Guard, "@") && !seen[at] {
			seen[at] = true
			starts = append(starts, model.Op{Guard: o.Guard, Key: o.Key, Kind: model.Forget})
		}
	}
	return append(starts, ops...)
}

// lockOf returns the lock of an era's guard.
func lockOf(guard string) string {
	lock, _, _ := strings.Cut(guard, "@")
	return lock
}
