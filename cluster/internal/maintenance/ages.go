package maintenance

import (
	"cmp"
	"slices"
	"time"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A mark is dropped if the ages of its neighbors differ by no more than 1/ageShare of the younger one's, or by
// minAgeGap. That is how much later a request ID may expire. It leaves some 300 marks after a year, and always
// fewer than 750.
const (
	ageShare  = 16
	minAgeGap = time.Second
)

// ages knows a lower bound of the age of each revision. It reads no clock. The zero value knows nothing.
type ages struct {
	marks []keys.AgeMark // the revisions rise, and the ages fall
}

// of returns how long ago the store reached a revision, at least.
func (a *ages) of(revision int64) time.Duration {
	i, _ := slices.BinarySearchFunc(a.marks, revision, func(m keys.AgeMark, r int64) int { return cmp.Compare(m.Revision, r) })
	if i == len(a.marks) {
		return 0
	}
	return a.marks[i].Age
}

// advance records that time has passed since all marks were added.
func (a *ages) advance(elapsed time.Duration) {
	for i := range a.marks {
		a.marks[i].Age += elapsed
	}
}

// add takes in marks that are true now, in any order. Ages are never summed: of two bounds, the higher one stays.
func (a *ages) add(marks ...keys.AgeMark) {
	all := slices.Concat(a.marks, marks)
	slices.SortFunc(all, func(x, y keys.AgeMark) int {
		return cmp.Or(cmp.Compare(y.Revision, x.Revision), cmp.Compare(y.Age, x.Age))
	})

	var kept []keys.AgeMark // the youngest first
	for _, m := range all {
		n := len(kept)
		switch {
		case n > 0 && m.Age <= kept[n-1].Age: // a later revision is known to be as old
		case n > 1 && m.Age-kept[n-2].Age <= max(kept[n-2].Age/ageShare, minAgeGap):
			kept[n-1] = m
		default:
			kept = append(kept, m)
		}
	}

	slices.Reverse(kept)
	a.marks = kept
}
