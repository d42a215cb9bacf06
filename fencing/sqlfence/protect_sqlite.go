package sqlfence

import "strings"

type sqliteTable struct{ site }

func onSQLite(s site) (protector, error) {
	// This takes the write lock. SQLite does not wait for it if the transaction has read
	// before.
	err := execute(s.ctx, s.tx, "UPDATE fencelock_fence SET entered = 0 WHERE 1 = 0")
	return sqliteTable{s}, err
}

// sqliteCheck looks whether the fence is entered. SQLite has one writer at a time, and
// fencelock_leave comes before the commit, so a writer that finds it so has entered itself.
//
// REPLACE removes rows, whatever their guard, and runs their triggers only if
// recursive_triggers is on.
const sqliteCheck = `CREATE TRIGGER IF NOT EXISTS ` + ownName + ` AFTER @event ON @table
BEGIN
    SELECT RAISE(ABORT, 'fencelock: refused: this connection has recursive_triggers off, and REPLACE could pass a fence')
    WHERE NOT (SELECT recursive_triggers FROM pragma_recursive_triggers);
    SELECT RAISE(ABORT, '` + notEntered + `')
    WHERE @unfenced;
END`

func sqliteTriggers(p Protection) ([]trigger, error) {
	if strings.Contains(p.Table, ".") {
		return nil, unsupported("triggers of SQLite reach no other database file: name the table without a schema")
	}
	var all []trigger
	for _, write := range writes {
		var unfenced []string
		for _, row := range write.rows {
			unfenced = append(unfenced, "NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = "+sqliteGuard(p, row)+" AND entered)")
		}
		fill := strings.NewReplacer("@event", write.event, "@table", SQLite.quote(p.Table), "@unfenced", strings.Join(unfenced, " OR "))
		all = append(all, named(fill.Replace(sqliteCheck)))
	}
	return all, nil
}

func sqliteGuard(p Protection, row string) string {
	if p.Column == "" {
		return "'" + p.Guard + "'"
	}
	return "'" + p.Guard + "' || CAST(" + row + "." + SQLite.quote(p.Column) + " AS TEXT)"
}

func (sqliteTable) checkGaps() error { return nil }

func (t sqliteTable) present() ([]string, error) {
	return t.names(`SELECT name FROM sqlite_master WHERE type = 'trigger' AND lower(tbl_name) = lower(?) AND substr(name, 1, ?) = ?`,
		t.table, len(triggerPrefix), triggerPrefix)
}

func (t sqliteTable) remove(trigger string) error {
	return execute(t.ctx, t.tx, "DROP TRIGGER IF EXISTS "+trigger)
}
