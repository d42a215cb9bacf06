package sqlfence

import (
	"fmt"
	"strings"
)

// postgresTriggers check after each row, when no other trigger can change it any more. The
// functions are bound when the trigger is created, so a writer's search path does not matter.
func (f *Fence) postgresTriggers(p Protection) []trigger {
	passed, refuse, advance := f.localize("fencelock.passed"), f.localize("fencelock.refuse"), f.localize("fencelock.advance")
	create, on := "CREATE OR REPLACE TRIGGER "+ownName, " ON "+PostgreSQL.quote(p.Table)
	lock := p.Guard
	if p.Column != "" {
		lock += "<" + p.Column + ">"
	}
	var all []trigger
	for _, write := range writes {
		var unfenced []string
		for _, row := range write.rows {
			unfenced = append(unfenced, passed+"("+postgresGuard(p, row)+") IS NULL")
		}
		all = append(all, named(create+" AFTER "+write.event+on+" FOR EACH ROW\n"+
			"WHEN ("+strings.Join(unfenced, " OR ")+")\n"+
			"EXECUTE FUNCTION "+refuse+"('this transaction has not passed the fence of "+lock+". Call "+advance+" first.')"))
	}
	return append(all, named(create+" BEFORE TRUNCATE"+on+"\n"+
		"EXECUTE FUNCTION "+refuse+"('it names no rows, and so no lock. Use DELETE.')"))
}

// postgresGuard returns the expression for a row's guard, which is NULL if the column is.
func postgresGuard(p Protection, row string) string {
	if p.Column == "" {
		return "'" + p.Guard + "'"
	}
	return "'" + p.Guard + "' || " + row + "." + PostgreSQL.quote(p.Column) + "::text"
}

type postgresTable struct{ site }

// checkGaps refuses a table that other tables inherit from: statements on this table
// change their rows without running this table's triggers. Partitions do run them.
func (t postgresTable) checkGaps() error {
	heirs, err := t.names(`SELECT c.oid::regclass::text FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid
WHERE i.inhparent = $1::text::regclass AND NOT c.relispartition`, t.dialect.quote(t.table))
	if err != nil || len(heirs) == 0 {
		return err
	}
	return unsupported(fmt.Sprintf("table %s inherits from this one, and a change of its rows by way of this one runs no triggers here", heirs[0]))
}

// present omits the triggers that a partition has from its parent.
func (t postgresTable) present() ([]string, error) {
	return t.names(`SELECT tgname FROM pg_trigger
WHERE tgrelid = $1::text::regclass AND NOT tgisinternal AND tgparentid = 0 AND starts_with(tgname, $2)`, t.dialect.quote(t.table), triggerPrefix)
}

func (t postgresTable) remove(trigger string) error {
	return execute(t.ctx, t.tx, "DROP TRIGGER "+trigger+" ON "+t.dialect.quote(t.table))
}
