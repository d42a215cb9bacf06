package assign

import (
	"slices"
	"testing"
	"time"
)

// working returns a roster of workers with the IDs 1 to n, all of which have answered.
func working(n int) (r Roster) {
	for id := range int64(n) {
		r = append(r, Worker{Status: Status{Partitions: 48, ID: id + 1, Role: Working}, Token: 100 + id})
	}
	for i := range r {
		r[i].Seen = r.Digest()
	}
	return r
}

func TestWhoWantsAPartition(t *testing.T) {
	all := Set{255, 255, 255, 255, 255, 255}
	for name, c := range map[string]struct {
		change   func(Roster)
		after    time.Duration
		min, max int // partitions of the first worker
	}{
		"all are healthy":               {func(Roster) {}, time.Hour, 16, 16},
		"an answer is on its way":       {func(r Roster) { r[2].Seen = 0 }, AnswerTime - 1, 16, 16},
		"one does not answer":           {func(r Roster) { r[2].Seen = 0 }, AnswerTime, 17, 31},
		"two do not answer":             {func(r Roster) { r[1].Seen, r[2].Seen = 0, 0 }, AnswerTime, 48, 48},
		"one leaves":                    {func(r Roster) { r[2].Role = Leaving }, 0, 24, 24},
		"a new one does not stand in":   {func(r Roster) { r[0].Role, r[2].Avoids = Joining, all }, 0, 0, 0},
		"even if all others fail":       {func(r Roster) { r[0].Role, r[1].Avoids, r[2].Avoids = Joining, all, all }, 0, 0, 0},
		"unless they are silent":        {func(r Roster) { r[0].Role, r[1].Seen, r[2].Seen = Joining, 0, 0 }, AnswerTime, 48, 48},
		"the others fail":               {func(r Roster) { r[1].Avoids, r[2].Avoids = all, all }, 0, 48, 48},
		"another one works again":       {func(r Roster) { r[1].Avoids, r[1].Keeps, r[2].Avoids = all, all, all }, 0, 16, 16},
		"another one already stands in": {func(r Roster) { r[1].Keeps, r[2].Avoids = all, all }, 0, 16, 16},
		"it keeps them from the other":  {func(r Roster) { r[0].Keeps, r[2].Avoids = all, all }, 0, 32, 32},
		"all fail at this one":          {func(r Roster) { r[0].Avoids = all }, 0, 0, 0},
		"all fail everywhere":           {func(r Roster) { r[0].Avoids, r[1].Avoids, r[2].Avoids = all, all, all }, 0, 48, 48},
	} {
		r, began := working(3), time.Now()
		c.change(r)

		var p Planner
		p.Plan(r, r[0].Status, began)
		wanted, got := p.Plan(r, r[0].Status, began.Add(c.after)), 0
		for partition := range 48 {
			if wanted.Has(partition) {
				got++
			}
		}

		if got < c.min || got > c.max {
			t.Errorf("%s: it wants %d partitions, want %d to %d", name, got, c.min, c.max)
		}
	}
}

func TestNewWorkerWaitsForATakeover(t *testing.T) {
	for name, c := range map[string]struct {
		rosters []Roster
		waits   bool
	}{
		"one has joined": {[]Roster{working(2), working(3)}, false},
		"one has died":   {[]Roster{working(3), working(2)}, true},
		"all have died":  {[]Roster{working(3), working(2), nil}, false},
		"one has left":   {[]Roster{working(3), append(working(2), Worker{Status: Status{ID: 3, Role: Leaving}}), working(2)}, false},
	} {
		var p Planner
		var r Roster
		began := time.Now()
		for _, r = range c.rosters {
			p.Settled(r, began)
		}

		if waits := !p.Settled(r, began.Add(SettleTime-1)); waits != c.waits {
			t.Errorf("%s: it waits: %t, want %t", name, waits, c.waits)
		}
		if !p.Settled(r, began.Add(SettleTime)) {
			t.Errorf("%s: it still waits after %v", name, SettleTime)
		}
	}
}

// Two workers can join at the same time, before either has seen the other's number.
func TestWorkerWaitsForAnEarlierOneWithAnotherNumber(t *testing.T) {
	r := working(3)
	r[1].Partitions = 47
	if wanted := new(Planner).Plan(r, r[2].Status, time.Now()); wanted != nil || r.Admits(r[2].Status) {
		t.Errorf("it wants %v, and is admitted: %t; want neither", wanted, r.Admits(r[2].Status))
	}
}

// A planner that has seen other rosters plans as a new one does: it keeps neither old owners nor old roll calls.
func TestPlannerForgetsEarlierRosters(t *testing.T) {
	silent, replaced := working(3), working(3)
	silent[2].Seen = 0
	replaced[2].ID = 9
	for i := range replaced {
		replaced[i].Seen = replaced.Digest()
	}

	var used Planner
	now := time.Now()
	for i, r := range []Roster{silent, working(3), silent, replaced, working(2), working(3)} {
		var fresh Planner
		for range 2 {
			now = now.Add(AnswerTime)
			if got, want := used.Plan(r, r[0].Status, now), fresh.Plan(r, r[0].Status, now); !slices.Equal(got, want) {
				t.Errorf("roster %d: got the partitions %x, want %x", i, got, want)
			}
		}
	}
}

func TestEveryDeathStartsATakeover(t *testing.T) {
	for _, interval := range []time.Duration{SettleTime - 1, time.Hour} {
		var p Planner
		now := time.Now()
		p.Settled(working(4), now)

		for left := 3; left > 0; left-- {
			now = now.Add(interval)
			p.Settled(working(left), now)
			if p.Settled(working(left), now.Add(SettleTime-1)) {
				t.Errorf("deaths every %v, %d workers left: got settled, want a wait of %v", interval, left, SettleTime)
			}
		}
	}
}
