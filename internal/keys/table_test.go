package keys

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// After any change, a table has granted the lock to the claims that Split calls holders, once
// to each.
func TestTableAgreesWithSplit(t *testing.T) {
	t.Run("lock", func(t *testing.T) { compareTableWithSplit(t, Rule{}) })
	t.Run("semaphore", func(t *testing.T) { compareTableWithSplit(t, Rule{Semaphore: true, Limit: 3}) })
}

func compareTableWithSplit(t *testing.T, rule Rule) {
	random := rand.New(rand.NewPCG(1, 2))
	var table Table
	var model []Claim
	grants := map[string]int{}
	for step := range 10_000 {
		if i := random.IntN(10); i < len(model) {
			gone := model[i]
			model = slices.Delete(model, i, i+1)
			if c, held, ok := table.Remove(gone.Key); !ok || c.Token != gone.Token || held != (grants[gone.Key] == 1) {
				t.Fatalf("step %d: removed %v, held: %v; want %v, granted %d times", step, c.Token, held, gone.Token, grants[gone.Key])
			}
		} else {
			c := Claim{Lock: "a", Key: fmt.Sprint(step), Token: fencing.Token(step)}
			if random.IntN(3) > 0 {
				c.Mode = Shared
			}
			model = append(model, c)
			if !table.Put(c) || table.Put(c) {
				t.Fatalf("step %d: want the claim to be added once", step)
			}
		}
		for _, c := range table.Grant("a", rule) {
			grants[c.Key]++
		}
		holders, _ := rule.Split(model)
		for i, c := range table.Claims("a") {
			if holds := i < len(holders); c.Token != model[i].Token || table.Holds(c.Key) != holds || (grants[c.Key] == 1) != holds {
				t.Fatalf("step %d: claim %d is %v, granted %d times; want %v, of %d holders",
					step, i, c.Token, grants[c.Key], model[i].Token, len(holders))
			}
		}
	}
}
