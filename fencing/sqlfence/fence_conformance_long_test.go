//go:build long

package sqlfence_test

import (
	"database/sql"
	"testing"

	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

func TestConformanceUnderReadCommittedInMySQL(t *testing.T) {
	fencingtest.Run(t, configured(sqlfence.MySQL, viaDo, sqlfence.Config{Isolation: sql.LevelReadCommitted}))
}
