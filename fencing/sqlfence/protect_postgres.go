package sqlfence

import "fmt"

// postgresProtection returns the statements that protect a table. The work is done in schema/postgresql.sql.
func (f *Fence) postgresProtection(p Protection) []string {
	table := PostgreSQL.quote(p.Table)
	protect := f.localize("SELECT fencelock.protect('%s', '%s', '%s', %s, %t)")
	track := f.localize("SELECT fencelock.track('%s', %t)")
	return []string{
		fmt.Sprintf(protect, table, p.Guard, p.Column, postgresArray(p.Only), p.FreeDeletes),
		fmt.Sprintf(track, table, p.FreeInserts),
	}
}

// postgresUnprotection returns the statements that remove a table's protection. They need neither the table nor the fence to exist.
func (f *Fence) postgresUnprotection(table string) []string {
	table = PostgreSQL.quote(table)
	var statements []string
	for _, trigger := range []string{"insert", "update", "delete", "row_created", "row_deleted"} {
		statements = append(statements, "DROP TRIGGER IF EXISTS fencelock_"+trigger+" ON "+table)
	}

	return append(statements, fmt.Sprintf(`DO $$
DECLARE
    target CONSTANT regclass := to_regclass('%[2]s');
    part regclass;
BEGIN
    FOR part IN
        SELECT tgrelid FROM pg_trigger
        WHERE tgname = 'fencelock_truncate' AND (tgrelid = target OR tgrelid IN (SELECT relid FROM pg_partition_tree(target)))
    LOOP
        EXECUTE 'DROP TRIGGER fencelock_truncate ON ' || part;
    END LOOP;
    IF to_regproc('%[1]s') IS NOT NULL THEN
        PERFORM %[1]s(target);
    END IF;
END $$`, f.localize("fencelock.record_protection"), table))
}
