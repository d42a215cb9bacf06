package filefence

import (
	"math"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/seeded"
)

func randomRecord(r seeded.Rand) record {
	longest := strings.Repeat("%", fencing.MaxName)
	return record{
		Sequencer: fencing.Sequencer{Lock: seeded.Pick(r, r.Name(), r.Name(), longest), Token: r.Token()},
		origin:    r.Uint64() >> r.IntN(64),
		count:     seeded.Pick(r, 0, uint64(r.Positive(math.MaxInt64)), math.MaxUint64),
	}
}

func TestEveryRecordIsReadBackWhole(t *testing.T) {
	r := seeded.New(t)
	for range 2000 {
		want := randomRecord(r)
		text := want.encode()
		if got, err := decode(text[:min(len(text), maxRecord)]); err != nil || got != want {
			t.Fatalf("%q: got %#v, %v, want %#v", text, got, err, want)
		}

		damaged := r.Damage(text)
		if got, err := decode(damaged); err == nil && (got.Sequencer != want.Sequencer || len(damaged) != len(text)) {
			t.Fatalf("%q: got %#v, want an error", damaged, got)
		}
	}
}

// The second line is overwritten in place. A writer that dies at any byte of it leaves the fence where it was.
func TestTornCountKeepsTheFence(t *testing.T) {
	r := seeded.New(t)
	for range 2000 {
		old, next := randomRecord(r), randomRecord(r)
		written := next.countLine()[:r.IntN(len(next.countLine())+1)]
		text := []byte(old.encode())
		if n := copy(text[len(old.fenceLine()):], written); n != len(written) {
			t.Fatalf("%q does not fit over %q", written, old.countLine())
		}

		if got, err := decode(string(text)); err != nil || got.Sequencer != old.Sequencer {
			t.Fatalf("%q: got %v, %v, want %v", text, got.Sequencer, err, old.Sequencer)
		}
	}
}
