package sqlfence

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The statements in this file serve two servers. Only MySQL runs what is inside /*!80000 … */, and only MariaDB /*M! … */.

// installPause is how long Install waits before retrying after a conflict with a concurrent installation.
const installPause = 20 * time.Millisecond

// installInMySQL installs the schema, skipping procedures and triggers that are up to date. MySQL
// cannot recreate them without disturbing the holders, and a program calls Install whenever it starts.
func installInMySQL(ctx context.Context, tx *sql.Tx) error {
	script, err := schemas.ReadFile("schema/mysql.sql")
	if err != nil {
		return err
	}

	err = installMissing(ctx, tx, string(script))
	for metAnotherInstallation(err) { // once ctx has ended, the error is a different one
		time.Sleep(installPause)
		err = installMissing(ctx, tx, string(script))
	}
	return err
}

// metAnotherInstallation recognizes MariaDB's error 1684. In MariaDB, installations run concurrently, and
// information_schema refuses to describe a table that another installation is creating. Every statement is safe to retry.
func metAnotherInstallation(err error) bool {
	return err != nil && strings.Contains(err.Error(), "concurrent DDL statement")
}

func installMissing(ctx context.Context, tx *sql.Tx, script string) error {
	present, err := presentInMySQL(ctx, tx)
	if err != nil {
		return err
	}
	return execute(ctx, tx, mysqlInstallation(script, present)...)
}

// presentInMySQL returns the names of the database's triggers, and the names and comments of its procedures.
func presentInMySQL(ctx context.Context, tx *sql.Tx) (map[string]bool, error) {
	rows, err := tx.QueryContext(ctx, `SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = DATABASE()
UNION ALL SELECT routine_name FROM information_schema.routines WHERE routine_schema = DATABASE()
UNION ALL SELECT routine_comment FROM information_schema.routines WHERE routine_schema = DATABASE()`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	present := map[string]bool{}
	for rows.Next() {
		var text string
		if err := rows.Scan(&text); err != nil {
			return nil, err
		}
		present[text] = true
	}
	return present, rows.Err()
}

var (
	createsProcedure = regexp.MustCompile(`CREATE OR REPLACE PROCEDURE (\w+)`)
	createsTrigger   = regexp.MustCompile(`CREATE TRIGGER IF NOT EXISTS (\w+)[^;]*`)
	dropsProcedure   = regexp.MustCompile(`DROP PROCEDURE IF EXISTS (\w+)`)
)

// A statement that waits to lock a whole table blocks all its users. At the table of fences, that also keeps holders from
// evicting the stalled holder that it is waiting for. These two statements limit such a wait.
const (
	limitsWait   = `SET @fencelock_wait = @@lock_wait_timeout, lock_wait_timeout = 5`
	restoresWait = `SET lock_wait_timeout = @fencelock_wait`
)

// CREATE TRIGGER locks the whole table, even if the trigger exists, so in MariaDB the statement checks for the
// trigger first. MySQL cannot do that: it has no IF outside procedures, and cannot create triggers inside them.
// It stores the skipped comment as a part of the trigger, so that text has to stay as installed fences have it.
const createsMissingTrigger = `/*!80000 $0 */
/*M! IF NOT EXISTS (SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE() AND trigger_name = '$1') THEN
    EXECUTE IMMEDIATE 'SET STATEMENT lock_wait_timeout = 5 FOR $0';
END IF */`

// inOwnMode returns statements that run in an SQL mode of their own. Procedures and triggers keep the mode
// in which they were created, and some modes change what their text means.
func inOwnMode(statements []string) []string {
	return slices.Concat(
		[]string{"SET @fencelock_mode = @@sql_mode, sql_mode = 'STRICT_TRANS_TABLES,NO_ENGINE_SUBSTITUTION'"},
		statements,
		[]string{"SET sql_mode = @fencelock_mode"})
}

// withoutRole begins the message of needsOwnPrivileges.
const withoutRole = "fencelock: triggers run without your role"

// deniedInMySQL matches the errors of an installation that has not yet changed anything that a holder uses.
var deniedInMySQL = regexp.MustCompile(`(CREATE|ALTER) command denied|` + withoutRole)

// needsOwnPrivileges is a format string that takes the name of a table and procedure that do not exist. It fails if what the user
// creates would lack privileges when it runs: it then has no roles in MariaDB, and only the default ones in MySQL.
//
// MariaDB checks a privilege before it looks for the object, so the statement can try each one without the role.
// MySQL cannot signal an error outside a procedure, but it quotes a value that it refuses.
const needsOwnPrivileges = `/*!80000 SET sql_mode = IF(@@activate_all_roles_on_login
    OR NOT EXISTS (SELECT 1 FROM information_schema.enabled_roles WHERE is_default = 'NO'), @@sql_mode,
    '` + withoutRole + `. Make it a default role or switch it off.') */
/*M! IF CURRENT_ROLE() IS NOT NULL THEN BEGIN
    DECLARE restore_role TEXT DEFAULT CONCAT('SET ROLE ` + "`', REPLACE(CURRENT_ROLE(), '`', '``'), '`" + `');
    DECLARE CONTINUE HANDLER FOR 1146, 1305, 1419 BEGIN END;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION
    BEGIN
        EXECUTE IMMEDIATE restore_role;
        RESIGNAL;
    END;
    DECLARE EXIT HANDLER FOR 1044, 1142, 1370
    BEGIN
        EXECUTE IMMEDIATE restore_role;
        SIGNAL SQLSTATE '42000' SET MESSAGE_TEXT =
            '` + withoutRole + `. Grant EXECUTE, SELECT, INSERT, UPDATE, DELETE, TRIGGER to the user itself.';
    END;
    SET ROLE NONE;
    EXECUTE IMMEDIATE 'CALL %[1]s()';
    EXECUTE IMMEDIATE 'SELECT 1 FROM %[1]s';
    EXECUTE IMMEDIATE 'INSERT INTO %[1]s VALUES (1) ON DUPLICATE KEY UPDATE id = 1';
    EXECUTE IMMEDIATE 'DELETE FROM %[1]s';
    EXECUTE IMMEDIATE 'CREATE TRIGGER %[1]s AFTER INSERT ON %[1]s FOR EACH ROW DO 1';
    EXECUTE IMMEDIATE restore_role;
END; END IF */`

// mysqlInstallation adapts the statements of the schema to both servers, and leaves out what is present, unless that is nil.
// Each procedure gets a digest of its text as its comment, by which a later installation recognizes it.
func mysqlInstallation(script string, present map[string]bool) []string {
	var statements []string
	creates := false
	for _, statement := range split(script) {
		procedure := createsProcedure.FindStringSubmatch(statement)
		trigger := createsTrigger.FindStringSubmatch(statement)
		dropped := dropsProcedure.FindStringSubmatch(statement)
		switch {
		case procedure != nil:
			digest := sha256.Sum256([]byte(statement))
			comment := fmt.Sprintf("fencelock %x", digest[:8])
			if present[comment] {
				continue
			}
			creates = true
			statement = strings.Replace(statement, "SQL SECURITY", "COMMENT '"+comment+"' SQL SECURITY", 1)
			statements = append(statements,
				"/*!80000 DROP PROCEDURE IF EXISTS "+procedure[1]+" */", // MySQL cannot replace a procedure
				createsProcedure.ReplaceAllString(statement, "CREATE /*M! OR REPLACE */ PROCEDURE $1"))
		case trigger != nil:
			if present[trigger[1]] {
				continue
			}
			creates = true
			statements = append(statements, limitsWait, createsTrigger.ReplaceAllString(statement, createsMissingTrigger), restoresWait)
		case dropped != nil && present != nil && !present[dropped[1]]:
			continue
		default:
			statements = append(statements, statement)
		}
	}

	if creates {
		statements = slices.Insert(statements, 0, fmt.Sprintf(needsOwnPrivileges, "fencelock_nothing"))
	}
	return inOwnMode(statements)
}
