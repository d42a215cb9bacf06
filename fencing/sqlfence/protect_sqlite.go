package sqlfence

import (
	"fmt"
	"strings"
)

// sqliteProtection returns the statements that protect a table. The savepoint makes them one
// change, whether or not a transaction is open.
//
// Besides a trigger for each kind of write, the table gets one that tells holders about inserts, and the table of
// fences gets one that notices if the others are gone.
func sqliteProtection(p Protection) ([]string, error) {
	if strings.Contains(p.Table, ".") {
		return nil, unsupported("triggers of SQLite reach no other database file: name the table without a schema")
	}

	statements := []string{
		"SELECT 1 FROM fencelock_protected, (" + p.selectColumns(SQLite) + ")", // SQLite does not check the names in a trigger
		"SAVEPOINT fencelock_protect",
	}
	statements = append(statements, sqliteRetireAll(p)...)
	statements = append(statements, sqliteUnprotection(p.Table)...)
	statements = append(statements, fmt.Sprintf(sqliteRegister, p.Table, p.Column))

	lock := p.Guard // before version 3.47, the text of an error cannot depend on the row
	if p.Column != "" {
		lock += "<" + p.Column + ">"
	}

	for _, write := range writes {
		if write.event == "DELETE" && p.FreeDeletes {
			continue
		}

		var unfenced []string
		for _, row := range write.rows {
			unfenced = append(unfenced, sqliteNotEntered(p, row))
		}
		trigger := SQLite.quote(triggerName(p.Table, write.event))
		fill := strings.NewReplacer("@trigger", trigger, "@event", write.event, "@table", SQLite.quote(p.Table), "@name", p.Table,
			"@lock", lock, "@hint", write.hint, "@needed", sqliteNeedsLock(p, write.event),
			"@unfenced", strings.Join(unfenced, "\n        OR "))
		statements = append(statements, fill.Replace(sqliteTrigger))
	}

	if p.Column != "" && !p.FreeInserts {
		statements = append(statements, fmt.Sprintf(sqliteRetire, SQLite.quote(triggerName(p.Table, "retire")), SQLite.quote(p.Table),
			sqliteNotEntered(p, "NEW"), sqliteLock(p, "NEW")))
	}
	return append(statements, sqliteWatch(p), "RELEASE fencelock_protect"), nil
}

// sqliteRegister is a format string that takes a table and the column that has the name of its lock.
const sqliteRegister = `INSERT INTO fencelock_protected
SELECT '%[1]s', count(*) = 1 AND max(name) = '%[2]s' COLLATE NOCASE FROM pragma_table_info('%[1]s') WHERE pk`

// sqliteTrigger checks whether the fence is entered. SQLite has one writer at a time, and fencelock_leave
// comes before the commit, so a writer that finds the fence entered must have entered it itself.
//
// A restored schema has the triggers, but no rows. Its data can be loaded until the fence has its own row, because
// until then there is no holder.
const sqliteTrigger = `CREATE TRIGGER @trigger AFTER @event ON @table
WHEN '@event' <> 'INSERT' OR EXISTS (SELECT 1 FROM fencelock_installation)
BEGIN
    INSERT INTO fencelock_probe VALUES (0);
    SELECT RAISE(ABORT, 'fencelock FL007: the fence has no record of @name, as after a restore. Run fencelock sql sqlite --protect again.')
    WHERE NOT EXISTS (SELECT 1 FROM fencelock_protected WHERE name = '@name');
    SELECT RAISE(ABORT, 'fencelock: @event of @name is refused: it needs the lock @lock, ` + inABlock + `@hint')
    WHERE (@needed)
    AND (@unfenced);
END`

// sqliteRetire is a format string that takes the trigger, the table, the condition that an insert has no lock, and the
// lock's name. The new stem retires the token at the fence. The new counts spoil the receipts of passes
// that were rolled back, whether or not the lock has a row; see fencelock_add_inserted.
const sqliteRetire = `CREATE TRIGGER %s AFTER INSERT ON %s
WHEN %s
BEGIN
    UPDATE fencelock_fence SET stem = 'retired', passes = passes + 1 WHERE guard = %[4]s;
    INSERT INTO fencelock_inserted SELECT substr(%[4]s, -2), 1 WHERE %[4]s IS NOT NULL;
END`

// sqliteRetireAll returns the statements that retire the holders of a table that has lost its triggers, because anybody may have
// written to it since. They do what sqliteRetire does, for every row.
func sqliteRetireAll(p Protection) []string {
	lost := fmt.Sprintf(`(EXISTS (SELECT 1 FROM fencelock_protected WHERE name = '%[1]s')
        OR EXISTS (SELECT 1 FROM sqlite_master WHERE name = '%[2]s' COLLATE NOCASE))
    AND NOT EXISTS (SELECT 1 FROM sqlite_master WHERE tbl_name = '%[1]s' COLLATE NOCASE AND type = 'trigger' AND name GLOB 'fencelock_*')`,
		p.Table, triggerName(p.Table, "watch"))
	return []string{
		fmt.Sprintf("UPDATE fencelock_fence SET stem = 'retired', passes = passes + 1\nWHERE %s AND %s", sqliteGuards(p, "guard"), lost),
		fmt.Sprintf("INSERT INTO fencelock_inserted SELECT DISTINCT substr(%[1]s, -2), 1 FROM %[2]s AS t\nWHERE %[1]s IS NOT NULL AND %[3]s",
			sqliteLock(p, "t"), SQLite.quote(p.Table), lost),
	}
}

// sqliteGuards returns the condition that a lock guards the table, or one of its rows.
func sqliteGuards(p Protection, lock string) string {
	if p.Column == "" {
		return lock + " = '" + p.Guard + "'"
	}
	return fmt.Sprintf("substr(%s, 1, length('%[2]s')) = '%[2]s'", lock, p.Guard)
}

// sqliteWatch returns the trigger that refuses to pass the fence of a table's lock if the table exists, but has none of
// its triggers. It is on the table of fences, so it outlasts a migration that rebuilds the protected table.
func sqliteWatch(p Protection) string {
	const format = `CREATE TRIGGER %s BEFORE INSERT ON fencelock_fence
WHEN %s
BEGIN
    SELECT RAISE(ABORT, 'fencelock FL007: %[3]s has lost its triggers. Run fencelock sql sqlite --protect %[3]s again, or --unprotect it.')
    WHERE (SELECT max(type = 'table') AND NOT max(type = 'trigger' AND name GLOB 'fencelock_*')
        FROM sqlite_master WHERE tbl_name = '%[3]s' COLLATE NOCASE);
END`
	return fmt.Sprintf(format, SQLite.quote(triggerName(p.Table, "watch")), sqliteGuards(p, "NEW.guard"), p.Table)
}

// sqliteNotEntered returns the condition that the writer has not entered the fence of a row's lock.
func sqliteNotEntered(p Protection, row string) string {
	return "NOT EXISTS (SELECT 1 FROM fencelock_fence WHERE guard = " + sqliteLock(p, row) + " AND entered)"
}

// sqliteNeedsLock returns the condition under which a write needs the lock.
func sqliteNeedsLock(p Protection, event string) string {
	switch {
	case event == "INSERT" && p.Column != "":
		return "NOT EXISTS (SELECT 1 FROM fencelock_protected WHERE name = '" + p.Table + "' AND by_key)"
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
	for _, purpose := range []string{"watch", "retire", "insert", "update", "delete"} {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+SQLite.quote(triggerName(table, purpose)))
	}
	return append(statements, "DELETE FROM fencelock_protected WHERE name = '"+table+"'")
}
