package sqlfence

import (
	"context"
	"database/sql"
	"errors"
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
		fmt.Sprintf(needsOwnPrivileges, MySQL.quote(schema+"fencelock_nothing")),
		fmt.Sprintf("CALL %s('%s', '%s')", MySQL.quote(schema+"fencelock_need_protectable"), name, triggerName(name, "UPDATE")),
		mysqlNeedNoCascade(p),
		limitsWait,
		"/*!80000 LOCK TABLES " + table + " WRITE */", // also locks the table of fences, if triggers use it
		fmt.Sprintf(mysqlHoldInserts, MySQL.quote(triggerName(p.Table, unfinishedSuffix)), table),
	}

	for _, t := range mysqlTriggers(p) {
		trigger := MySQL.quote(triggerName(p.Table, t.suffix))
		if t.body == "" {
			statements = append(statements, "DROP TRIGGER IF EXISTS "+trigger)
			continue
		}
		statements = append(statements,
			"/*!80000 DROP TRIGGER IF EXISTS "+trigger+" */",
			"CREATE /*M! OR REPLACE */ TRIGGER "+trigger+" "+t.timing+" "+t.event+" ON "+table+" FOR EACH ROW\n"+t.body)
	}
	return inOwnMode(append(statements, "/*!80000 UNLOCK TABLES */", restoresWait, mysqlRegister(p))), nil
}

// mysqlHoldInserts is a format string that takes the names of a trigger and a table. The trigger refuses inserts if the
// statements break off in MySQL, because holders might not learn of them. Updates and deletes always have one of their two triggers.
//
// With the binary log on, a user may be allowed to drop a trigger but not to create one. Such a user fails here.
const mysqlHoldInserts = `/*!80000 CREATE TRIGGER IF NOT EXISTS %s BEFORE INSERT ON %s FOR EACH ROW
SIGNAL SQLSTATE 'FL007' SET MESSAGE_TEXT = 'fencelock FL007: the protection of this table is unfinished. Run --protect again.' */`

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
	return fmt.Sprintf("CALL %s('%s', %s, '%s', %t)",
		MySQL.quote(schema+"fencelock_register"), name, mysqlText(p.Guard), p.Column, p.FreeInserts)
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

// mysqlUnprotection returns the statements that remove a table's protection.
func mysqlUnprotection(table string) []string {
	schema, name := splitTable(table)
	// This comes first, or a pass would find that the table has lost its triggers. The limit is for sql_safe_updates.
	const unregister = `DELETE FROM %s WHERE table_name = x'%x'
OR (@@lower_case_table_names > 0 AND CONVERT(table_name USING utf8mb4) = CONVERT(x'%[2]x' USING utf8mb4)) LIMIT 1000`
	statements := []string{fmt.Sprintf(unregister, MySQL.quote(schema+"fencelock_protection"), name)}
	for _, t := range mysqlTriggers(Protection{Table: table}) {
		statements = append(statements, "DROP TRIGGER IF EXISTS "+MySQL.quote(triggerName(table, t.suffix)))
	}
	return statements
}
