package staging_test

import (
	"testing"
	"time"

	"github.com/fencelock/fencelock/cluster/internal/staging"
	"github.com/fencelock/fencelock/internal/test/seeded"
)

func year(n int) time.Time { return time.Date(n, time.January, 1, 0, 0, 0, 0, time.UTC) }

// between returns a time from one to another, often close to one of them.
func between(r seeded.Rand, from, to time.Time) time.Time {
	span := to.Sub(from).Microseconds()
	offset := seeded.Pick(r, r.Positive(span), span+1-r.Positive(span), 1+r.Int64N(span))
	return from.Add(time.Duration(offset) * time.Microsecond)
}

// Whatever the clock shows, a restore accepts its own default floor, and tokens stay exact in a float64.
func TestDefaultFloorIsAboveTheSnapshot(t *testing.T) {
	r := seeded.New(t)
	for range 20_000 {
		now := seeded.Pick(r, between(r, year(1960), year(2026)), between(r, year(2026), year(2061)))
		revision := seeded.Pick(r, r.Positive(staging.MaxFloor), max(1, now.UnixMicro()+r.Int64N(3)-1))

		floor, behind := staging.DefaultFloor(revision, now)
		if floor <= revision || floor < now.UnixMicro() || floor >= 1<<53 {
			t.Fatalf("revision %d at %v: got %d, want a floor above it and the clock, and below 2^53", revision, now, floor)
		}
		if err := staging.CheckFloor(floor, revision); err != nil {
			t.Fatalf("revision %d at %v: %v", revision, now, err)
		}

		// The operator is warned exactly if a later cluster cannot take its floor from the clock.
		if ahead := floor > now.UnixMicro(); behind != ahead && now.After(year(2026)) {
			t.Fatalf("revision %d at %v: got the floor %d and behind = %t, want %t", revision, now, floor, behind, ahead)
		}
		if behind && floor-revision < 24*60*60*10_000 {
			t.Fatalf("revision %d at %v: got %d, want room for a day of writes after the snapshot", revision, now, floor)
		}
	}
}

// A cluster makes less than one revision in a microsecond. So a second restore of a snapshot starts above all tokens of
// the first, unless the clock has overtaken the snapshot in between.
func TestDefaultFloorOutrunsAnEarlierRestore(t *testing.T) {
	r := seeded.New(t)
	for range 20_000 {
		revision := seeded.Pick(r, r.Positive(staging.MaxFloor), between(r, year(2026), year(2061)).UnixMicro())
		first := between(r, year(2026), year(2060))
		second := between(r, first, year(2061))
		if first.UnixMicro() <= revision && revision < second.UnixMicro() {
			continue
		}

		earlier, _ := staging.DefaultFloor(revision, first)
		later, _ := staging.DefaultFloor(revision, second)
		if want := earlier + second.Sub(first).Microseconds(); later < want {
			t.Fatalf("revision %d: got %d at %v and %d at %v, want at least %d", revision, earlier, first, later, second, want)
		}
	}
}
