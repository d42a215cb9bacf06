package sqlfence

import (
	"fmt"
	"strings"
)

// postgresProtection returns the statements that protect a table. The work is done in schema/postgresql.sql.
func (f *Fence) postgresProtection(p Protection) []string {
	call := f.localize("SELECT fencelock.protect('%s', '%s', '%s', %s, %t)")
	return []string{fmt.Sprintf(call, PostgreSQL.quote(p.Table), p.Guard, p.Column, postgresArray(p.Only), p.FreeDeletes)}
}

// postgresUnprotection returns the statements that remove a table's protection.
func (f *Fence) postgresUnprotection(table string) []string {
	var statements []string
	for _, write := range writes {
		statements = append(statements, "DROP TRIGGER IF EXISTS fencelock_"+strings.ToLower(write.event)+" ON "+PostgreSQL.quote(table))
	}
	return statements
}
