package s3fence

import (
	"bytes"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/seeded"
)

// An object is put again and again, by holders with rising tokens. Each put starts from the mark that is read from the
// object's bytes.
func TestMarksTellTheHistoryOfAnObject(t *testing.T) {
	r := seeded.New(t)
	for range 20 {
		var (
			m    mark
			puts []uint64
		)
		seq := fencing.Sequencer{Lock: r.Name(), Token: r.Token()}
		for range 30 {
			seq.Token = max(seq.Token, r.Near(seq.Token))
			data, deleted, put := r.Bytes(20), r.IntN(2) == 0, r.Uint64()
			puts = append(puts, put)

			got, next, ok := cutMark(appendMark(data, m.next(seq, deleted, put)))
			if !ok || !bytes.Equal(got, data) || next.Token != seq.Token || next.Deleted != deleted || next.Guard != guardDigest(seq.Lock) {
				t.Fatalf("got %q, %+v, %t, want %q of %v, deleted: %t", got, next, ok, data, seq, deleted)
			}

			// A holder detects a rollback by its position, which must keep its origin and advance.
			before, after := m.position(), next.position()
			sameHolder := before.Token == after.Token
			if sameHolder != (before.Origin == after.Origin) || (sameHolder && after.Count <= before.Count) {
				t.Fatalf("got %+v after %+v, want a higher count for the same holder, or a new origin for another", after, before)
			}

			// A writer whose answer was lost looks for its put.
			for i, earlier := range puts {
				if since := len(puts) - 1 - i; next.has(earlier) != (since < len(next.Puts)) {
					t.Fatalf("%+v: finds the put %d after %d others: %t", next, earlier, since, next.has(earlier))
				}
			}
			m = next
		}
	}
}

// Damage may move the end of the data or destroy the mark, but it never makes another mark.
func TestDamageNeverChangesAMark(t *testing.T) {
	r := seeded.New(t)
	for range 3000 {
		want := mark{}.next(fencing.Sequencer{Lock: r.Name(), Token: r.Token()}, r.IntN(2) == 0, r.Uint64())
		damaged := r.Damage(string(appendMark(r.Bytes(5), want)))
		if _, got, ok := cutMark([]byte(damaged)); ok && got != want {
			t.Fatalf("got %+v, want %+v or no mark", got, want)
		}
	}
}
