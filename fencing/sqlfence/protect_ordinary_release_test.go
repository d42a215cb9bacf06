//go:build release

package sqlfence_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// unusedKeys fills a script with accounts whose locks have no row at the fence.
var unusedKeys = strings.NewReplacer("$x", "60", "$y", "70", "$z", "65")

var scriptCount = flag.Int("scripts", 100, "how many scripts to generate for each database, protection and isolation level")

// This is TestOrdinaryTransactions with every script at every level, also with --free-inserts, and with new scripts each time.
func TestManyOrdinaryTransactions(t *testing.T) {
	for _, dialect := range []sqlfence.Dialect{sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite} {
		for _, freeInserts := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/free inserts %t", dialect, freeInserts), func(t *testing.T) {
				pair := newTwins(t, dialect, freeInserts)
				for _, settings := range everyIsolation(dialect) {
					seeds := make([]uint64, *scriptCount)
					for i := range seeds {
						seeds[i] = rand.Uint64()
					}
					pair.compareWritten(t, settings, usedKeys)
					pair.compareWritten(t, settings, unusedKeys)
					pair.compareGenerated(t, settings, seeds...)
				}
			})
		}
	}
}
