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

	record := f.localize("fencelock.record_protection")
	return append(statements, fmt.Sprintf(`DO $$ BEGIN
    IF to_regproc('%[1]s') IS NOT NULL THEN
        PERFORM %[1]s(to_regclass('%[2]s'));
    END IF;
END $$`, record, table))
}
