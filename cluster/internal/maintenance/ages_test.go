package maintenance

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// timeline is the truth about a store: when it reached each revision, which is the index.
type timeline struct {
	now     time.Duration
	reached []time.Duration
}

func (l *timeline) write()                           { l.reached = append(l.reached, l.now) }
func (l *timeline) revision() int64                  { return int64(len(l.reached) - 1) }
func (l *timeline) age(revision int64) time.Duration { return l.now - l.reached[revision] }

// Members lag, pause, restart, and save and load in any order, also values that are long out of date.
func TestAgesNeverRunAhead(t *testing.T) {
	type member struct {
		ages
		ticked time.Duration
	}

	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		var (
			store   timeline
			members [3]member
			saved   [][]byte
		)
		for range 1000 {
			store.now += time.Duration(random.Int64N(int64(time.Millisecond) << random.IntN(25)))
			for range 1 + random.IntN(2) {
				store.write()
			}

			m := &members[random.IntN(len(members))]
			switch random.IntN(30) {
			case 0:
				*m = member{ticked: store.now}
			case 1, 2, 3:
				saved = append(saved, keys.EncodeAges(m.marks))
			}

			m.advance(store.now - m.ticked)
			m.ticked = store.now
			m.add(keys.AgeMark{Revision: max(0, store.revision()-random.Int64N(3))})
			if len(saved) > 0 && random.IntN(3) == 0 {
				marks, err := keys.ParseAges(saved[random.IntN(len(saved))], store.revision()+1)
				if err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				m.add(marks...)
			}

			for range 20 {
				revision := random.Int64N(store.revision() + 1)
				if got, want := m.of(revision), store.age(revision); got > want {
					t.Fatalf("seed %d: revision %d: got the age %v, want at most %v", seed, revision, got, want)
				}
			}
			if got := m.of(store.revision() + 1); got != 0 {
				t.Fatalf("seed %d: a future revision: got the age %v, want 0", seed, got)
			}
		}
	}
}

// A year of writes, with a restart every week that keeps only what was saved.
func TestAgesKeepUpAcrossRestarts(t *testing.T) {
	const step, week = time.Hour, 7 * 24 * time.Hour
	var (
		store timeline
		a     ages
	)
	for ; store.now < 52*week; store.now += step {
		store.write()
		a.add(keys.AgeMark{Revision: store.revision()})
		if store.now%week == 0 {
			marks, err := keys.ParseAges(keys.EncodeAges(a.marks), store.revision()+1)
			if err != nil {
				t.Fatal(err)
			}
			a = ages{}
			a.add(marks...)
		}
		a.advance(step)
	}

	for revision := range store.revision() {
		if got, want := a.of(revision), store.age(revision); got+got/ageShare < want {
			t.Fatalf("revision %d: got the age %v, want nearly %v", revision, got, want)
		}
	}
}

func TestAgesAreBounded(t *testing.T) {
	var marks []keys.AgeMark
	for age := time.Millisecond; age < 100*365*24*time.Hour; age += age / 500 {
		marks = append(marks, keys.AgeMark{Revision: 1<<50 - age.Microseconds()/10, Age: age})
	}

	var a ages
	for some := range slices.Chunk(marks, 100) {
		a.add(some...)
	}
	if size := len(keys.EncodeAges(a.marks)); len(a.marks) >= 750 || size > 8<<10 {
		t.Errorf("got %d marks in %d bytes, want fewer than 750 in 8 KiB", len(a.marks), size)
	}
}
