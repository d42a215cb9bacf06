package sqlfence

import (
	"fmt"
	"strings"
)

// sqliteProtection returns the statements that protect a table. The savepoint makes them one
// change, whether or not a transaction is open.
func sqliteProtection(p Protection) ([]string, error) {
	if strings.Contains(p.Table, ".") {
		return nil, unsupported("triggers of SQLite reach no other database file: name the table without a schema")
	}

	statements := []string{
		"SELECT 1 FROM fencelock_fence, (" + p.selectColumns(SQLite) + ")", // SQLite does not check the names in a trigger
		"SAVEPOINT fencelock_protect",
	}
	lock := p.Guard // before version 3.47, the text of an error cannot depend on the row
	if p.Column != "" {
		lock += "<" + p.Column + ">"
	}

	for _, write := range writes {
		trigger := SQLite.quote(triggerName(p.Table, write.event))
		statements = append(statements, "DROP TRIGGER IF EXISTS "+trigger)
		if write.event == "DELETE" && p.FreeDeletes {
			continue
		}

		var unfenced []string
		for _, row := range write.rows {
			unfenced = append(unfenced, "NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = "+sqliteLock(p, row)+" AND entered)")
		}
		fill := strings.NewReplacer("@trigger", trigger, "@event", write.event, "@table", SQLite.quote(p.Table), "@name", p.Table,
			"@lock", lock, "@hint", write.hint, "@needed", sqliteNeedsLock(p, write.event),
			"@unfenced", strings.Join(unfenced, "\n        OR "))
		statements = append(statements, fill.Replace(sqliteTrigger))
	}
	return append(statements, "RELEASE fencelock_protect"), nil
}

// sqliteTrigger checks whether the fence is entered. SQLite has one writer at a time, and fencelock_leave
// comes before the commit, so a writer that finds the fence entered must have entered it itself.
//
// REPLACE removes rows, whatever their lock, and runs their triggers only if
// recursive_triggers is on.
const sqliteTrigger = `CREATE TRIGGER @trigger AFTER @event ON @table
BEGIN
    SELECT RAISE(ABORT, 'fencelock: @event of @name is refused: a protected table needs PRAGMA recursive_triggers = on')
    WHERE NOT (SELECT recursive_triggers FROM pragma_recursive_triggers);
    SELECT RAISE(ABORT, 'fencelock: @event of @name is refused: it needs the lock @lock, ` + inABlock + `@hint')
    WHERE (@needed)
    AND (@unfenced);
END`

// sqliteNeedsLock returns the condition under which a write needs the lock.
func sqliteNeedsLock(p Protection, event string) string {
	switch {
	case event == "INSERT" && p.Column != "":
		const format = "NOT (SELECT count(*) = 1 AND max(name) = '%s' COLLATE NOCASE FROM pragma_table_info('%s') WHERE pk)"
		return fmt.Sprintf(format, p.Column, p.Table)
	case event == "UPDATE" && len(p.Only) > 0:
		// The column's own collation may ignore case, and 1 equals 1.0.
		const format = "OLD.%[1]s IS NOT NEW.%[1]s COLLATE BINARY OR typeof(OLD.%[1]s) <> typeof(NEW.%[1]s)"
		var changed []string
		for _, column := range p.columns() {
			changed = append(changed, fmt.Sprintf(format, SQLite.quoteName(column)))
		}
		return strings.Join(changed, "\n        OR ")
	}
	return "1"
}

// sqliteLock returns the expression for the name of a row's lock.
func sqliteLock(p Protection, row string) string {
	if p.Column == "" {
		return "'" + p.Guard + "'"
	}
	return "'" + p.Guard + "' || CAST(" + row + "." + SQLite.quoteName(p.Column) + " AS TEXT)"
}

// sqliteUnprotection returns the statements that remove a table's protection.
func sqliteUnprotection(table string) []string {
	var statements []string
	for _, write := range writes {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+SQLite.quote(triggerName(table, write.event)))
	}
	return statements
}
