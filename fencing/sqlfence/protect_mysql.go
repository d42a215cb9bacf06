package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
)

// mysqlProtection returns the statements that protect a table. MariaDB can replace a trigger. MySQL has to
// drop it first, and locks the table so that no write gets in between. Each server skips the other's comments.
func mysqlProtection(p Protection) ([]string, error) {
	if strings.Contains(p.Table, "/*") || strings.Contains(p.Table, "*/") { // the server ignores quoting in skipped comments
		return nil, fmt.Errorf("table %q: a name with /* or */ cannot be protected in MariaDB and MySQL: rename the table", p.Table)
	}

	schema, name := splitTable(p.Table)
	table := MySQL.quote(p.Table)
	statements := []string{
		"DO EXISTS (" + p.selectColumns(MySQL) + ")",
		"CALL " + MySQL.quote(schema+"fencelock_need_innodb") + "('" + name + "')",
		limitsWait,
		"/*!80000 LOCK TABLES " + table + " WRITE */", // also locks the table of fences, if triggers use it
		restoresWait,
	}

	for _, write := range writes {
		trigger := MySQL.quote(triggerName(p.Table, write.event))
		statements = append(statements,
			// With the binary log on, a user may be allowed to drop a trigger but not to create one. Such a user fails here.
			"/*!80000 CREATE TRIGGER IF NOT EXISTS "+trigger+" AFTER "+write.event+" ON "+table+
				" FOR EACH ROW SIGNAL SQLSTATE '"+Unfenced+"' */",
			"/*!80000 DROP TRIGGER IF EXISTS "+trigger+" */",
			"CREATE /*M! OR REPLACE */ TRIGGER "+trigger+" AFTER "+write.event+" ON "+table+" FOR EACH ROW\n"+mysqlTrigger(p, write))
	}
	return append(statements, "/*!80000 UNLOCK TABLES */"), nil
}

// isProtectedInMySQL reports whether the table already has the triggers of p. Replacing them would wait for every transaction
// that has used the table, even that of a stalled holder, and a program calls Protect whenever it starts. If it cannot tell,
// it reports false.
func isProtectedInMySQL(ctx context.Context, tx *sql.Tx, p Protection) bool {
	const query = `SELECT action_statement FROM information_schema.triggers
WHERE event_object_schema = COALESCE(NULLIF(?, ''), DATABASE()) AND event_object_table = ? AND trigger_name = ?`
	schema, name := splitTable(p.Table)
	for _, write := range writes {
		var body string
		err := tx.QueryRowContext(ctx, query, strings.TrimSuffix(schema, "."), name, triggerName(name, write.event)).Scan(&body)
		if err != nil || body != mysqlTrigger(p, write) {
			return false
		}
	}
	return true
}

// mysqlTrigger returns the body of a trigger.
func mysqlTrigger(p Protection, w write) string {
	if w.event == "DELETE" && p.FreeDeletes {
		return "BEGIN END"
	}

	_, name := splitTable(p.Table)
	body := mysqlDeclarations + mysqlExemption(p, w.event)
	for _, row := range w.rows {
		body += fmt.Sprintf(mysqlCheck, mysqlLock(p, row), w.event+" of "+name, mysqlMaxMessage-len(w.hint), w.hint)
	}
	return "guard_row: BEGIN\n" + body + "END"
}

// mysqlMaxMessage is how many characters SIGNAL accepts.
const mysqlMaxMessage = 128

const mysqlDeclarations = `    DECLARE lock_name VARCHAR(256) CHARACTER SET utf8mb4;
    DECLARE message VARCHAR(128) CHARACTER SET utf8mb4;
    DECLARE is_entered BOOLEAN;
`

// mysqlCheck is a format string that takes a lock's name, a description of the write, the length at which
// to cut a refusal, and a hint to append. It checks whether this connection has entered the fence, in three steps:
//
//  1. A plain read refuses most writes. It locks nothing, because the lock would outlast the
//     refusal, and no holder could find out which session to evict. schema/README.md lists the
//     settings under which InnoDB takes a lock anyway.
//  2. A locking read confirms the result: after a commit inside a block, a snapshot would not show
//     that another holder has passed since. The read never waits, because a row that another
//     session has locked cannot be ours.
//  3. Incrementing passes shows fencelock_evict which session has the lock, even after such a commit.
const mysqlCheck = `    SET lock_name = LEFT(%s, 256);
    SELECT COUNT(*) INTO is_entered FROM fencelock_fence WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered;
    IF is_entered THEN
        SELECT COUNT(*) INTO is_entered FROM fencelock_fence
        WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered FOR UPDATE SKIP LOCKED;
    END IF;
    IF NOT is_entered THEN
        SET message = CONCAT(LEFT(CONCAT('fencelock: %s is refused: ',
            COALESCE(CONCAT('it needs the lock ', lock_name, ', ` + inABlock + `'), 'NULL has no lock')), %d), '%s');
        SIGNAL SQLSTATE '` + Unfenced + `' SET MESSAGE_TEXT = message;
    END IF;
    UPDATE fencelock_fence SET passes = passes + 1 WHERE guard = CAST(lock_name AS BINARY);
`

// inABlock is the end of a refusal's message in MySQL and SQLite, where passing the fence is not enough.
const inABlock = "through transaction() or Fence.Do"

// mysqlExemption returns the statement that ends a trigger early if the write needs no lock, or "".
func mysqlExemption(p Protection, event string) string {
	var condition string
	switch {
	case event == "INSERT" && p.Column != "":
		_, name := splitTable(p.Table)
		condition = fmt.Sprintf(`(SELECT COUNT(*) = 1 AND MAX(column_name) = '%s' FROM information_schema.statistics
        WHERE table_schema = DATABASE() AND table_name = '%s' AND index_name = 'PRIMARY')`, p.Column, name)
	case event == "UPDATE" && len(p.Only) > 0:
		// Comparing values may ignore case and trailing spaces, and comparing their text misses the last digits of a FLOAT.
		const format = "OLD.%[1]s <=> NEW.%[1]s AND CAST(OLD.%[1]s AS BINARY) <=> CAST(NEW.%[1]s AS BINARY)"
		var same []string
		for _, column := range p.columns() {
			same = append(same, fmt.Sprintf(format, MySQL.quoteName(column)))
		}
		condition = strings.Join(same, "\n        AND ")
	default:
		return ""
	}
	return "    IF " + condition + " THEN\n        LEAVE guard_row;\n    END IF;\n"
}

// mysqlLock returns the expression for the name of a row's lock, in UTF-8 whatever the column's character set is.
func mysqlLock(p Protection, row string) string {
	guard := "CONVERT('" + p.Guard + "' USING utf8mb4)"
	if p.Column == "" {
		return guard
	}
	return "CONCAT(" + guard + ", CONVERT(" + row + "." + MySQL.quoteName(p.Column) + " USING utf8mb4))"
}

// mysqlUnprotection returns the statements that remove a table's protection.
func mysqlUnprotection(table string) []string {
	var statements []string
	for _, write := range writes {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+MySQL.quote(triggerName(table, write.event)))
	}
	return statements
}
