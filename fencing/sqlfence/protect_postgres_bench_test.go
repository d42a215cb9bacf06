package sqlfence_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// openProtected returns a database with two empty tables, "plain" and "protected".
func openProtected(b *testing.B, freeInserts bool) *database {
	db := open(b, sqlfence.PostgreSQL)
	db.SetMaxOpenConns(1)
	for _, table := range []string{"plain", "protected"} {
		db.exec(b, "CREATE TABLE "+table+" (id INT PRIMARY KEY, balance INT, visits INT)")
	}
	p := sqlfence.Protection{Table: "protected", Guard: "protected/", Column: "id", Only: []string{"balance"}, FreeInserts: freeInserts}
	require.NoError(b, db.fence(b, sqlfence.Config{}).Protect(b.Context(), db, p))
	return db
}

// compareTables runs the nth operation on the two tables in turn, and reports the median times and their ratio.
func compareTables(b *testing.B, operation func(table string, n int) error) {
	times := map[string][]time.Duration{}
	for n := 1; b.Loop(); n++ {
		for _, table := range []string{"plain", "protected"} {
			start := time.Now()
			require.NoError(b, operation(table, n))
			times[table] = append(times[table], time.Since(start))
		}
	}

	median := func(table string) float64 {
		slices.Sort(times[table])
		return float64(times[table][len(times[table])/2].Microseconds())
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median("plain"), "plain-µs")
	b.ReportMetric(median("protected"), "protected-µs")
	b.ReportMetric(median("protected")/median("plain"), "protected/plain")
}

// BenchmarkPostgreSQLInsert inserts rows without their locks.
func BenchmarkPostgreSQLInsert(b *testing.B) {
	for _, rows := range []int{1, 10_000, 100_000} {
		for _, free := range []bool{false, true} {
			b.Run(fmt.Sprintf("rows=%d/free=%t", rows, free), func(b *testing.B) {
				db := openProtected(b, free)
				compareTables(b, func(table string, n int) error {
					_, err := db.Exec("INSERT INTO "+table+" SELECT generate_series($1::int, $2), 100, 0", n*rows, (n+1)*rows-1)
					return err
				})
			})
		}
	}
}

// BenchmarkPostgreSQLPass passes the fence of a lock that guards no table, and of one that guards a protected table.
func BenchmarkPostgreSQLPass(b *testing.B) {
	for _, free := range []bool{false, true} {
		b.Run(fmt.Sprintf("free=%t", free), func(b *testing.B) {
			db := openProtected(b, free)
			db.exec(b, "INSERT INTO protected SELECT generate_series(1, 10000)")
			compareTables(b, func(table string, n int) error {
				_, err := db.Exec(fmt.Sprintf("BEGIN; SELECT fencelock.advance('%s/42', %d); COMMIT", table, n))
				return err
			})
		})
	}
}
