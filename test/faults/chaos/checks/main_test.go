//go:build long

package checks

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const (
	ms     = history.Time(time.Millisecond)
	second = 1000 * ms
)

// builder builds a history: clients take turns at locks, the next client is always waiting
// already, and the data behind the locks is correct.
type builder struct {
	ops    []history.Op
	now    history.Time
	ids    map[string]int
	token  int64
	values map[string]string   // of registers, by lock and key
	lists  map[string][]string // of lists and sets, by lock
}

func newBuilder() *builder {
	return &builder{now: 100 * second, ids: map[string]int{}, token: 10, values: map[string]string{}, lists: map[string][]string{}}
}

func (b *builder) add(e history.Event) *history.Op {
	b.ids[e.Client]++
	e.ID = b.ids[e.Client]
	if e.Outcome == "" {
		e.Outcome = history.OK
	}
	if e.Value == "" && (e.Kind == history.Put || e.Kind == history.Add || e.Kind == history.Apply) {
		e.Value = history.Name(e.Client, e.ID)
	}

	b.now += 3 * ms
	b.ops = append(b.ops, history.Op{Event: e, Call: b.now - 2*ms, Return: b.now})
	return &b.ops[len(b.ops)-1]
}

// grant adds an acquisition, and returns the fields that all operations of its hold have in common.
func (b *builder) grant(client, lock string) history.Event {
	b.token += 7
	e := history.Event{Client: client, Lock: lock, Token: b.token}

	o := e
	o.Kind, o.Deadline = history.Acquire, b.now+2*second
	op := b.add(o)
	op.Call -= 6 * ms // it had waited
	e.Hold = op.ID
	return e
}

func (b *builder) do(e history.Event, kind history.Kind) *history.Op {
	e.Kind = kind
	return b.add(e)
}

func (b *builder) release(e history.Event) { b.do(e, history.Release) }

func (b *builder) get(e history.Event, key string) *history.Op {
	e.Key, e.Seen = key, b.values[e.Lock+key]
	return b.do(e, history.Get)
}

func (b *builder) put(e history.Event, key string) *history.Op {
	e.Key, e.Prev = key, b.values[e.Lock+key]
	o := b.do(e, history.Put)
	b.values[e.Lock+key] = o.Value
	return o
}

func (b *builder) list(e history.Event) *history.Op {
	e.Items = slices.Clone(b.lists[e.Lock])
	return b.do(e, history.List)
}

// turn is one hold with the operations of its workload.
func (b *builder) turn(client, lock string) {
	h := b.grant(client, lock)
	switch history.Workload(lock) {
	case "counter":
		b.get(h, "n")
		b.put(h, "n")
		b.put(h, "n")
	case "list":
		b.append(h)
	case "set":
		b.list(h)
		b.lists[lock] = append(b.lists[lock], b.do(h, history.Add).Value)
		if items := b.lists[lock]; len(items) > 4 {
			h.Value = items[0]
			b.do(h, history.Delete)
			h.Value, b.lists[lock] = "", items[1:]
		}
	case "bank":
		b.bank(h)
		h.Key, h.Prev = "last", b.values[lock]
		b.values[lock] = b.do(h, history.Apply).Value
	}
	b.release(h)
}

func (b *builder) bank(h history.Event) {
	h.Seen, h.Sum = b.values[h.Lock], 500
	b.do(h, history.List)
}

func (b *builder) append(h history.Event) {
	if len(b.lists[h.Lock]) == 32 {
		b.lists[h.Lock] = nil
		b.ids[h.Lock]++ // the chapter
	}

	items := b.lists[h.Lock]
	h.Key, h.Items = "list/"+strconv.Itoa(b.ids[h.Lock]), slices.Clone(items)
	if len(items) > 0 {
		h.Seen = items[len(items)-1]
	}
	b.do(h, history.Get)

	h.Prev, h.Items, h.Seen = h.Seen, nil, ""
	b.lists[h.Lock] = append(b.lists[h.Lock], b.do(h, history.Put).Value)
}

func locks() []string {
	var names []string
	for _, target := range []string{"control", "kv", "sql", "redis", "file"} {
		for _, workload := range []string{"counter", "list", "set", "bank"} {
			names = append(names, target+"/"+workload+"/0")
		}
	}
	return names
}

// correctRun is a correct run in which a stale writer is refused, a loss is noticed, a holder
// dies, and a member is killed.
func correctRun() Input {
	b := newBuilder()
	b.turns(3)

	var faults []history.Fault
	b.overtaken("kv/counter/0")
	cut := history.Fault{Kind: "a client is cut off", Group: "network", Round: 3, Victims: []string{"c1"},
		Begin: b.now - 200*ms, Healed: b.now - ms, Cost: history.Cost{Service: 5 * time.Second, Sessions: true}}

	faults = append(faults, b.death("sql/counter/0"))
	b.turns(3)

	faults = append(faults, history.Fault{Kind: "kill -9 of the leader", Group: "process", Round: 2, Victims: []string{"m1"},
		Begin: b.now, Healed: b.now + second, Cost: history.Cost{Service: time.Second, Sessions: true}})
	b.now += second
	b.turns(2)
	faults = append(faults, cut)

	for range 2 {
		b.add(history.Event{Client: "c1.1", Kind: history.Request, Lock: "kv/accounts/0", Key: "r", Seen: "declined", Outcome: history.OK})
	}
	for _, client := range []string{"c1.1", "c2.1", "c3.2"} {
		b.add(history.Event{Client: client, Kind: history.Leaks})
	}
	slices.SortStableFunc(b.ops, compareCalls)

	members := []history.MemberFacts{
		{Name: "m1", Hash: 7, Revision: 90, Usage: history.Usage{Files: 40, Goroutines: 200}},
		{Name: "m2", Hash: 7, Revision: 90, Usage: history.Usage{Files: 41, Goroutines: 220}},
	}
	var samples []history.Sample // uptimes are those of a soak of two hours; the first and the last third include writes
	for i, at := range []history.Time{b.ops[0].Call, cut.Begin, cut.Begin, cut.Begin, cut.Healed, b.now} {
		samples = append(samples, history.Sample{At: at, Uptime: warmUp + time.Duration(i)*12*time.Minute})
	}

	return Input{
		Ops:      b.ops,
		Faults:   faults,
		Samples:  samples,
		Start:    history.Facts{Members: slices.Clone(members)},
		End:      history.Facts{Members: members},
		TTL:      2 * time.Second,
		Election: time.Second,
	}
}

func (b *builder) turns(n int) {
	clients := []string{"c1.1", "c2.1", "c3.2"}
	for i := range n {
		for j, lock := range locks() {
			b.turn(clients[(i+j)%len(clients)], lock)
		}
	}
}

// overtaken is a holder that writes too late, after it has lost its lock.
func (b *builder) overtaken(lock string) {
	old := b.grant("c1.1", lock)
	b.get(old, "n")
	deadline := b.now

	b.now += 200 * ms
	young := b.grant("c2.1", lock)
	b.get(young, "n")

	lost := old
	lost.Deadline = deadline
	b.do(lost, history.Lost)
	old.Key, old.Prev = "n", b.values[lock+"n"]
	old.Outcome, old.Reason, old.Highest = history.Refused, history.Stale, young.Token
	b.do(old, history.Put)

	b.put(young, "n")
	b.release(young)
}

// death is a holder killed while another client waits. Its last write got no answer.
func (b *builder) death(lock string) history.Fault {
	dead := b.grant("c4.1", lock)
	last := b.get(dead, "n").Seen
	put := b.put(dead, "n")
	put.Outcome, put.Return = history.Unknown, history.Never
	b.values[lock+"n"] = last

	f := history.Fault{Kind: "kill -9 of a client", Group: "client", Round: 1, Victims: []string{"c4"}, Begin: b.now + ms,
		Healed: b.now + 3*second, Cost: history.Cost{Service: 5 * time.Second}}

	asked := b.now
	b.now += 3 * second
	h := b.grant("c1.1", lock)
	b.ops[len(b.ops)-1].Call = asked
	b.get(h, "n")
	b.put(h, "n")
	b.release(h)
	b.now += 6 * second
	return f
}

func find(t *testing.T, in *Input, lock string, kind history.Kind, n int) *history.Op {
	t.Helper()
	for i := range in.Ops {
		if o := &in.Ops[i]; o.Lock == lock && o.Kind == kind && o.Outcome == history.OK {
			n--
			if n < 0 {
				return o
			}
		}
	}
	t.Fatalf("no such operation: %s %s", lock, kind)
	return nil
}
