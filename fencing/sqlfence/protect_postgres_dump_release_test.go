//go:build release

package sqlfence_test

import (
	"fmt"
	"testing"
)

func TestEveryRestoreOfPostgreSQL(t *testing.T) {
	schemas := map[string][]string{
		"ordinary":    {keyedAccounts},
		"partitioned": {keyedAccounts + " PARTITION BY RANGE (id)", "CREATE TABLE accounts_all PARTITION OF accounts DEFAULT"},
	}
	for name := range restores {
		for kind, schema := range schemas {
			for _, format := range []dumpFormat{"plain", "custom"} {
				t.Run(fmt.Sprintf("%s/%s/%s", name, kind, format), func(t *testing.T) { testRestore(t, name, format, schema...) })
			}
		}
	}
}
