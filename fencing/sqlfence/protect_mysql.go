package sqlfence

import (
	"fmt"
	"strings"
)

const fenceTable = "fencelock_fence"

// mysqlTable is a table in its schema.
type mysqlTable struct {
	site
	schema, name string
}

func onMySQL(s site) (protector, error) {
	var current string
	if err := s.tx.QueryRowContext(s.ctx, "SELECT COALESCE(DATABASE(), '')").Scan(&current); err != nil {
		return nil, err
	}
	t := mysqlTable{site: s, schema: current, name: s.table}
	if schema, name, found := strings.Cut(s.table, "."); found {
		t.schema, t.name = schema, name
	}
	for _, table := range []string{fenceTable, t.name} {
		if err := s.inInnoDB(t.schema, table); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// inInnoDB refuses tables whose engine does not roll back.
func (s site) inInnoDB(schema, table string) error {
	engines, err := s.names("SELECT COALESCE(engine, 'no') FROM information_schema.tables WHERE table_schema = ? AND table_name = ?", schema, table)
	switch {
	case err != nil:
		return err
	case len(engines) == 0:
		return fmt.Errorf("no table %s in %s", table, schema)
	case !strings.EqualFold(engines[0], "InnoDB"):
		return unsupported(fmt.Sprintf("%s is kept by the %s engine, which does not roll back", table, engines[0]))
	}
	return nil
}

// mysqlCheck looks whether this connection has entered the fence, in three steps:
//
//  1. A plain read refuses most writes. It locks nothing, because the lock would outlast
//     the refusal, and no holder could find out whom to evict. schema/README.md lists the
//     settings under which InnoDB locks all the same.
//  2. A locking read confirms it: after a commit inside a
//     block, a snapshot would not show that somebody has passed since. It waits
//     for nobody: a row that another has locked is not ours.
//  3. A rise of passes shows fencelock_evict who has the lock, also after such a commit.
const mysqlCheck = `    SELECT COUNT(*) INTO is_entered FROM fencelock_fence WHERE guard = @guard AND writer = CONNECTION_ID() AND entered;
    IF is_entered THEN
        SELECT COUNT(*) INTO is_entered FROM fencelock_fence WHERE guard = @guard AND writer = CONNECTION_ID() AND entered
        FOR UPDATE SKIP LOCKED;
    END IF;
    IF NOT is_entered THEN
        SIGNAL SQLSTATE '` + Unfenced + `' SET MESSAGE_TEXT = '` + notEntered + `';
    END IF;
    UPDATE fencelock_fence SET passes = passes + 1 WHERE guard = @guard;
`

func mysqlTriggers(p Protection) []trigger {
	name := ownName
	if schema, _, found := strings.Cut(p.Table, "."); found {
		name = MySQL.quote(schema) + "." + ownName
	}
	var all []trigger
	for _, write := range writes {
		body := "    DECLARE is_entered BOOLEAN;\n"
		for _, row := range write.rows {
			body += strings.ReplaceAll(mysqlCheck, "@guard", mysqlGuard(p, row))
		}
		all = append(all, named("CREATE TRIGGER IF NOT EXISTS "+name+" AFTER "+write.event+" ON "+MySQL.quote(p.Table)+
			" FOR EACH ROW\nBEGIN\n"+body+"END"))
	}
	return all
}

// checkGaps refuses a table whose rows can be changed through a foreign key, because
// such changes run no triggers.
func (t mysqlTable) checkGaps() error {
	keys, err := t.names(`SELECT constraint_name FROM information_schema.referential_constraints
WHERE constraint_schema = ? AND table_name = ?
AND (delete_rule NOT IN ('RESTRICT', 'NO ACTION') OR update_rule NOT IN ('RESTRICT', 'NO ACTION'))`, t.schema, t.name)
	if err != nil || len(keys) == 0 {
		return err
	}
	return unsupported(fmt.Sprintf("through the foreign key %s a change of another table changes this one, and runs no triggers here", keys[0]))
}

// mysqlGuard compares as UTF-8, whatever the column's character set is.
func mysqlGuard(p Protection, row string) string {
	if p.Column == "" {
		return "CONVERT('" + p.Guard + "' USING utf8mb4)"
	}
	return "CONVERT(CONCAT('" + p.Guard + "', " + row + "." + MySQL.quote(p.Column) + ") USING utf8mb4)"
}

func (t mysqlTable) present() ([]string, error) {
	return t.names(`SELECT trigger_name FROM information_schema.triggers
WHERE event_object_schema = ? AND event_object_table = ? AND LEFT(trigger_name, ?) = ?`, t.schema, t.name, len(triggerPrefix), triggerPrefix)
}

func (t mysqlTable) remove(trigger string) error {
	return execute(t.ctx, t.tx, "DROP TRIGGER IF EXISTS "+t.dialect.quote(t.schema)+"."+trigger)
}
