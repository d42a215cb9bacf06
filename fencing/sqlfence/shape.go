package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
)

const fenceTable = "fencelock_fence"

// checkFenceTable refuses an existing table that cannot keep fences: it stores tokens as
// floating-point numbers, which lose digits above 2^53, compares guards
// case-insensitively, or has an engine that neither locks rows nor rolls back.
func (f *Fence) checkFenceTable(ctx context.Context, tx *sql.Tx) error {
	s := site{ctx: ctx, tx: tx, dialect: f.config.Dialect, table: fenceTable}
	switch s.dialect {
	case PostgreSQL:
		const types = `SELECT format_type(atttypid, NULL) FROM pg_attribute
WHERE attrelid = $1::text::regclass AND attname = $2 AND NOT attisdropped`
		return s.checkColumns(types, []string{"bigint"}, []string{"text", "character varying"})
	case MySQL:
		if _, err := onMySQL(s); err != nil {
			return err
		}
		const types = `SELECT data_type FROM information_schema.columns
WHERE table_schema = DATABASE() AND table_name = ? AND column_name = ?`
		return s.checkColumns(types, []string{"bigint"}, []string{"varbinary"})
	default:
		const types = `SELECT lower(type) FROM pragma_table_info(?1, 'main') WHERE name = ?2`
		return s.checkColumns(types, []string{"integer", "bigint", "int"}, []string{"text"})
	}
}

// checkColumns checks the types of the two columns that a fence consists of.
func (s site) checkColumns(query string, token, guard []string) error {
	for column, good := range map[string][]string{"token": token, "guard": guard} {
		types, err := s.names(query, s.table, column)
		if err != nil {
			return err
		}
		if len(types) != 1 {
			return unsupported(fmt.Sprintf("the table is there, and has no column %s", column))
		}
		if !slices.Contains(good, strings.ToLower(types[0])) {
			return unsupported(fmt.Sprintf("the table is there, and its column %s is of type %s; want %s", column, types[0], good[0]))
		}
	}
	return nil
}
