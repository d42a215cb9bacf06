package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
)

// A protected table has up to seven triggers in MariaDB and MySQL:
//
//   - Three run after a change, and decide. Only they see the row as it is stored, and only rows that are really written.
//   - Three run before it, because a stored function or a trigger that catches an error keeps what the failed statement
//     has written. They refuse only what the first three would refuse; fencelock_foresee says when that is certain.
//   - One tells the lock's holder of an insert that needed no lock.
//
// Earlier releases know only the first three, and replace them if their text differs. So the others have to work, or stand
// back, whatever has happened to those.

// mysqlTrigger is a trigger of a protected table.
type mysqlTrigger struct {
	suffix string // ends its name
	timing string
	event  string
	body   string // "" if the protection has no such trigger
}

// mysqlTriggers returns the triggers of p, in the order in which they run.
func mysqlTriggers(p Protection) []mysqlTrigger {
	var triggers []mysqlTrigger
	for _, write := range writes {
		triggers = append(triggers,
			mysqlTrigger{earlySuffix(write), "BEFORE", write.event, mysqlCheckBefore(p, write)},
			mysqlTrigger{write.event, "AFTER", write.event, mysqlCheckAfter(p, write)})
	}
	return append(triggers, mysqlTrigger{"inserted", "AFTER", "INSERT", mysqlReportInsert(p)})
}

// earlySuffix has no underscore, with which the trigger's name could be that of another table's trigger.
func earlySuffix(w write) string { return "pre" + w.event }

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
		mysqlNeedNoCascade(p),
		"CALL " + MySQL.quote(schema+"fencelock_need_name") + "('" + name + "', '" + triggerName(name, "UPDATE") + "')",
	}
	if mysqlReportInsert(p) != "" { // that trigger runs as this user, so without the privilege every insert would fail
		statements = append(statements, "DELETE FROM "+MySQL.quote(schema+"fencelock_fence")+" LIMIT 0")
	}
	statements = append(statements,
		limitsWait,
		"/*!80000 LOCK TABLES "+table+" WRITE */", // also locks the table of fences, if triggers use it
		restoresWait)

	for _, t := range mysqlTriggers(p) {
		trigger := MySQL.quote(triggerName(p.Table, t.suffix))
		if t.body == "" {
			statements = append(statements, "DROP TRIGGER IF EXISTS "+trigger)
			continue
		}
		head := trigger + " " + t.timing + " " + t.event + " ON " + table + " FOR EACH ROW"
		statements = append(statements,
			// With the binary log on, a user may be allowed to drop a trigger but not to create one. Such a user fails here.
			"/*!80000 CREATE TRIGGER IF NOT EXISTS "+head+" SIGNAL SQLSTATE '"+Unfenced+"' */",
			"/*!80000 DROP TRIGGER IF EXISTS "+trigger+" */",
			"CREATE /*M! OR REPLACE */ TRIGGER "+head+"\n"+t.body)
	}
	return append(statements, "/*!80000 UNLOCK TABLES */", mysqlRegister(p)), nil
}

// mysqlNeedNoCascade returns the statement that fails if a foreign key can get around p.
func mysqlNeedNoCascade(p Protection) string {
	var protected []string
	if len(p.Only) > 0 {
		for _, column := range p.columns() {
			protected = append(protected, MySQL.quoteName(column))
		}
	}
	schema, name := splitTable(p.Table)
	return fmt.Sprintf("CALL %s('%s', '%s', %t)",
		MySQL.quote(schema+"fencelock_need_no_cascade"), name, strings.Join(protected, " "), p.FreeDeletes)
}

// mysqlRegister returns the statement that tells the fence which locks guard the table.
func mysqlRegister(p Protection) string {
	schema, name := splitTable(p.Table)
	return fmt.Sprintf("CALL %s('%s', '%s', '%s', %t)", MySQL.quote(schema+"fencelock_register"), name, p.Guard, p.Column, p.FreeInserts)
}

// isProtectedInMySQL reports whether the table already has the triggers of p, and if so, checks and registers it again.
// Replacing the triggers would wait for every transaction that has used the table, even that of a stalled holder,
// and a program calls Protect whenever it starts. If it cannot tell, or a check fails, it reports false.
func isProtectedInMySQL(ctx context.Context, tx *sql.Tx, p Protection) bool {
	// A trigger that runs before the change has to be the last one, or it cannot know what the others do to the row.
	const query = `SELECT action_statement, action_timing = 'AFTER' OR action_order = last_order FROM (
    SELECT trigger_name, action_statement, action_timing, action_order,
        MAX(action_order) OVER (PARTITION BY action_timing, event_manipulation) AS last_order
    FROM information_schema.triggers WHERE event_object_schema = COALESCE(NULLIF(?, ''), DATABASE()) AND event_object_table = ?
) AS t WHERE trigger_name = ?`
	schema, name := splitTable(p.Table)
	for _, t := range mysqlTriggers(p) {
		body, inOrder := "", true
		err := tx.QueryRowContext(ctx, query, strings.TrimSuffix(schema, "."), name, triggerName(name, t.suffix)).Scan(&body, &inOrder)
		if (err != nil && !errors.Is(err, sql.ErrNoRows)) || body != t.body || !inOrder {
			return false
		}
	}
	return execute(ctx, tx, mysqlNeedNoCascade(p), mysqlRegister(p)) == nil
}

// mysqlCheckAfter returns the body of a trigger that runs after a change.
func mysqlCheckAfter(p Protection, w write) string {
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
const mysqlCheck = mysqlIsEntered + "    IF NOT is_entered THEN\n" + mysqlRefuse + `    END IF;
    UPDATE fencelock_fence SET passes = passes + 1 WHERE guard = CAST(lock_name AS BINARY);
`

// mysqlIsEntered is the first two steps of mysqlCheck.
const mysqlIsEntered = `    SET lock_name = LEFT(%s, 256);
    SELECT COUNT(*) INTO is_entered FROM fencelock_fence WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered;
    IF is_entered THEN
        SELECT COUNT(*) INTO is_entered FROM fencelock_fence
        WHERE guard = CAST(lock_name AS BINARY) AND writer = CONNECTION_ID() AND entered FOR UPDATE SKIP LOCKED;
    END IF;
`

const mysqlRefuse = `        SET message = CONCAT(LEFT(CONCAT('fencelock: %s is refused: ',
            COALESCE(CONCAT('it needs the lock ', lock_name, ', ` + inABlock + `'), 'NULL has no lock')), %d), '%s');
        SIGNAL SQLSTATE '` + Unfenced + `' SET MESSAGE_TEXT = message;
`

// inABlock is the end of a refusal's message in MySQL and SQLite, where passing the fence is not enough.
const inABlock = "through transaction() or Fence.Do"

// mysqlCheckBefore returns the body of a trigger that runs before a change, or "".
func mysqlCheckBefore(p Protection, w write) string {
	if w.event == "DELETE" && p.FreeDeletes {
		return ""
	}

	_, name := splitTable(p.Table)
	body := mysqlDeclarations + mysqlEarlyDeclarations
	if w.event == "INSERT" {
		body += fmt.Sprintf(mysqlSkipKey, name)
	} else {
		body += mysqlExemption(p, w.event)
	}

	for _, row := range w.rows {
		dependsOnNew := (row == "NEW" && p.Column != "") || (w.event == "UPDATE" && len(p.Only) > 0)

		isEntered := fmt.Sprintf(mysqlIsEntered, mysqlLock(p, row))
		foresee := fmt.Sprintf(mysqlForesee, name, triggerName(name, earlySuffix(w)), w.event, dependsOnNew)
		if w.event == "INSERT" {
			// Reading the fence can lock a gap there, which a harmless upsert must not. So unless the connection may be in a block,
			// that read comes last.
			body += "    IF @fencelock_entering THEN\n" + isEntered + "    END IF;\n" +
				foresee + mysqlUnlessPresent(p) + mysqlUnlessDuplicate +
				"    IF verdict = 'refused' THEN\n" + isEntered + "    END IF;\n"
		} else {
			body += isEntered + foresee
		}
		body += "    IF verdict = 'refused' AND NOT is_entered THEN\n" +
			fmt.Sprintf(mysqlRefuse, w.event+" of "+name, mysqlMaxMessage-len(w.hint), w.hint) + "    END IF;\n"
		if w.event != "INSERT" && p.Column != "" && !p.FreeInserts {
			body += mysqlCountOwnChange(p, w, row)
		}
	}
	return "guard_row: BEGIN\n" + body + "END"
}

// mysqlStandBack ends a trigger if a column, a table or a procedure that it names is gone.
const mysqlStandBack = "    DECLARE EXIT HANDLER FOR 1054, 1109, 1146, 1305 BEGIN END;\n"

const mysqlEarlyDeclarations = `    DECLARE verdict VARBINARY(16);
    DECLARE invoker LONGTEXT CHARACTER SET latin1;
    DECLARE is_free, is_present, is_counted BOOLEAN;
` + mysqlStandBack

// mysqlSkipKey is a format string that takes a table. It ends a trigger if inserts need no lock.
const mysqlSkipKey = `    SELECT COUNT(*) INTO is_free FROM fencelock_protection
    WHERE table_name = CAST(CONVERT('%s' USING utf8mb4) AS BINARY) AND is_key;
    IF is_free THEN
        LEAVE guard_row;
    END IF;
`

// mysqlForesee is a format string that takes the arguments of fencelock_foresee.
const mysqlForesee = `    IF is_entered IS NOT TRUE THEN
        CALL fencelock_foresee('%s', '%s', '%s', %t, verdict);
    END IF;
`

// mysqlUnlessPresent returns the statement that settles the verdict "unless present".
func mysqlUnlessPresent(p Protection) string {
	_, name := splitTable(p.Table)
	rows := MySQL.quoteName(name) + " AS t"
	if p.Column != "" {
		rows += fmt.Sprintf(" WHERE t.%[1]s = NEW.%[1]s", MySQL.quoteName(p.Column))
	}
	return `    IF verdict = 'unless present' THEN
        SELECT COUNT(*) INTO is_present FROM (SELECT 1 FROM ` + rows + ` LIMIT 1) AS one;
        SET verdict = IF(is_present, 'unless duplicate', 'refused');
    END IF;
`
}

// mysqlUnlessDuplicate settles the verdict "unless duplicate". Only the text of a statement tells a trigger whether it survives
// a duplicate key. During a SET, the process list shows the statement that has fired the trigger, but cuts off a long one.
// MySQL converts the text from the trigger's character set. Bytes that don't fit fail in a strict mode, and in some sets end the text.
// The session gets its own mode back when the trigger ends.
const mysqlUnlessDuplicate = `    IF verdict = 'unless duplicate'
        AND (VERSION() LIKE '%MariaDB%' OR @@character_set_client IN ('utf8mb4', 'latin1')) THEN
        SET sql_mode = '';
        SET invoker = (SELECT CAST(info AS BINARY) FROM information_schema.processlist WHERE id = CONNECTION_ID());
        IF LENGTH(invoker) < 16000 AND invoker REGEXP '^(INSERT|REPLACE)' AND invoker NOT REGEXP 'IGNORE|DUPLICATE' THEN
            SET verdict = 'refused';
        END IF;
    END IF;
`

// mysqlCountOwnChange returns the statements that count a row which a holder deletes, or moves to another lock.
func mysqlCountOwnChange(p Protection, w write, row string) string {
	_, name := splitTable(p.Table)
	condition, change := "is_entered", 1
	if w.event == "UPDATE" {
		condition += fmt.Sprintf(" AND CAST(OLD.%[1]s AS BINARY) <> CAST(NEW.%[1]s AS BINARY)", MySQL.quoteName(p.Column))
	}
	if row == "NEW" {
		change = -1
	}
	return "    IF " + condition + " THEN\n" + fmt.Sprintf(mysqlCountMissing, name, change) + "    END IF;\n"
}

// mysqlCountMissing is a format string that takes a table, and what to add to the number of a lock's missing rows.
// It keeps that number in step with the holder's own writes, so that fencelock_leave notices a row that has another origin.
// A trigger cannot look for such a row itself: with a binary log of statements, its reads ignore the snapshot.
const mysqlCountMissing = `        SELECT COUNT(*) INTO is_counted FROM fencelock_protection
        WHERE table_name = CAST(CONVERT('%s' USING utf8mb4) AS BINARY) AND is_key;
        UPDATE fencelock_fence SET predecessor = CONCAT_WS('.missing.', SUBSTRING_INDEX(predecessor, '.missing.', 1),
            NULLIF(CAST(SUBSTRING_INDEX(predecessor, '.', -1) AS SIGNED) + %d, 0))
        WHERE guard = CAST(lock_name AS BINARY) AND predecessor LIKE '%%.missing.%%' AND is_counted;
`

// mysqlReportInsert returns the body of the trigger that tells the lock's holder of an insert, or "".
func mysqlReportInsert(p Protection) string {
	if p.Column == "" || p.FreeInserts {
		return ""
	}
	_, name := splitTable(p.Table)
	return fmt.Sprintf(mysqlReport, mysqlLock(p, "NEW"), fmt.Sprintf(mysqlCountMissing, name, -1), name, triggerName(name, "INSERT"))
}

// mysqlReport is a format string that takes a lock's name, the statements for the holder's own insert, a table, and the name of
// the trigger that checks its inserts.
//
// It locks the lock's row, so that an insert and a holder's transaction wait for each other, and marks it for fencelock_admit.
// If there is no row, it creates one and deletes it again, which keeps the lock. Only an insert can do that: any search
// for a missing row would lock a gap, and with it other locks. Because passes stays as it is, nobody evicts the inserter.
const mysqlReport = `guard_row: BEGIN
    DECLARE lock_name VARBINARY(256);
    DECLARE is_entered, is_counted, is_protected BOOLEAN;
` + mysqlStandBack + `    SET lock_name = LEFT(CAST(%s AS BINARY), 256);
    IF lock_name IS NULL OR LENGTH(lock_name) > 255 THEN
        LEAVE guard_row;
    END IF;
    INSERT INTO fencelock_fence (guard, token) VALUES (lock_name, 1) ON DUPLICATE KEY UPDATE guard = guard;
    DELETE FROM fencelock_fence WHERE guard = lock_name AND token = 1 AND passes = 0;
    IF ROW_COUNT() = 1 THEN
        LEAVE guard_row;
    END IF;
    SELECT entered AND writer = CONNECTION_ID() INTO is_entered FROM fencelock_fence WHERE guard = lock_name FOR UPDATE;
    IF is_entered THEN
%s        LEAVE guard_row;
    END IF;
    SELECT COUNT(*) INTO is_protected FROM information_schema.triggers
    WHERE event_object_schema = DATABASE() AND event_object_table = '%s' AND trigger_name = '%s';
    UPDATE fencelock_fence
    SET predecessor = CONCAT('inserted.', IF(predecessor LIKE 'inserted.%%', CAST(SUBSTRING(predecessor, 10) AS UNSIGNED), 0) + 1)
    WHERE guard = lock_name AND is_protected;
END`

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
	schema, name := splitTable(table)
	// This comes first, or a pass would find that the table has lost its triggers.
	const unregister = `DELETE FROM %s WHERE table_name = x'%x'
OR (@@lower_case_table_names > 0 AND CONVERT(table_name USING utf8mb4) = CONVERT(x'%[2]x' USING utf8mb4))`
	statements := []string{fmt.Sprintf(unregister, MySQL.quote(schema+"fencelock_protection"), name)}
	for _, t := range mysqlTriggers(Protection{Table: table}) {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+MySQL.quote(triggerName(table, t.suffix)))
	}
	return statements
}
