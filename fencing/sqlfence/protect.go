package sqlfence

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// Protection names the lock that guards each row of a table.
type Protection struct {
	// Table is the table to protect: TABLE or SCHEMA.TABLE.
	Table string

	// Guard is the lock's name, or the first part of it if Column is set.
	Guard string

	// Column holds the rest of the name, as the database prints it: with the guard "accounts/" and the
	// column "id", the lock "accounts/42" guards the row with ID 42. If no column has the right text,
	// add a stored generated one. Without Column, one lock guards the whole table. A row in which Column
	// is NULL has no lock, so every write to it that needs a lock is refused.
	Column string

	// Only restricts update protection to the listed columns and Column: an update that leaves their
	// values unchanged needs no lock. If Only is empty, every update needs the lock.
	Only []string

	// FreeDeletes lets rows be deleted without their locks, like the flag --free-deletes that a refusal
	// names. Where inserts need no lock, a delete followed by an insert, or REPLACE, then skips the fence.
	FreeDeletes bool

	// FreeInserts saves the work by which a holder learns of an insert without its lock, like the flag
	// --free-inserts. The holder's upsert can then overwrite such an insert. It has no effect where inserts
	// need the lock.
	FreeInserts bool
}

// Unfenced is the SQL state of a write that the triggers of [Fence.Protect] refuse.
const Unfenced = "FENCE"

// Protect adds triggers to a table that refuse to update or delete a row unless the same
// transaction has passed the fence of the row's lock. An update that moves a row to another
// lock needs both. Roll back the transaction of a refused statement. In PostgreSQL and MySQL,
// the refusal has the SQL state [Unfenced].
//
// An insert needs no lock if p.Column is the table's whole primary key. A holder that may have found
// the row missing is then refused with [fencing.ErrStale], so that its upsert cannot overwrite the
// insert. With any other p.Column, or none, inserts need the lock too.
//
// If a migration replaces the table with a copy that has no triggers, its locks cannot pass the
// fence until you call Protect again, or [Fence.Unprotect].
//
// PostgreSQL identifies the transaction that has passed a fence by its ID, so it does not matter
// how the fence was passed. MySQL and SQLite have no such ID, so the only ways to write are
// [Fence.Do] and an SQL block as described in schema/README.md.
//
// docs/guides/sql.md lists what triggers cannot refuse, and explains how to migrate a protected table. The
// error is [errors.ErrUnsupported] for a table that other tables inherit from, for a virtual generated
// column in PostgreSQL, and for a MySQL table that does not use InnoDB or that a foreign key cascades into.
//
// Calling Protect again is cheap. If p has changed, it replaces the table's protection without
// a gap, and waits for the transactions that are using the table. The fence must be installed;
// in MySQL, in the table's database.
func (f *Fence) Protect(ctx context.Context, db DB, p Protection) error {
	statements, err := f.ProtectSQL(p)
	if err != nil {
		return fmt.Errorf("protect: %w", err)
	}

	err = f.withSchemaLock(ctx, db, func(tx *sql.Tx) error {
		if f.config.Dialect == MySQL && isProtectedInMySQL(ctx, tx, p) {
			return nil
		}
		return execute(ctx, tx, statements...)
	})
	switch {
	case err == nil:
		return nil
	case hasState(err, "0A000"):
		return fmt.Errorf("protect %s: %w: %w", p.Table, errors.ErrUnsupported, err)
	}
	return fmt.Errorf("protect %s: %w", p.Table, suggestInstall(err))
}

// ProtectSQL returns the statements that [Fence.Protect] runs, for a migration tool. Run them
// in order on one connection, and stop at the first error.
func (f *Fence) ProtectSQL(p Protection) ([]string, error) {
	if err := p.validate(); err != nil {
		return nil, err
	}
	switch f.config.Dialect {
	case PostgreSQL:
		return f.postgresProtection(p), nil
	case MySQL:
		return mysqlProtection(p)
	default:
		return sqliteProtection(p)
	}
}

// Unprotect removes a table's protection. It does nothing if the table has none.
func (f *Fence) Unprotect(ctx context.Context, db DB, table string) error {
	statements, err := f.UnprotectSQL(table)
	if err != nil {
		return fmt.Errorf("unprotect: %w", err)
	}

	if err := f.withSchemaLock(ctx, db, func(tx *sql.Tx) error { return execute(ctx, tx, statements...) }); err != nil {
		return fmt.Errorf("unprotect %s: %w", table, suggestInstall(err))
	}
	return nil
}

// UnprotectSQL returns the statements that [Fence.Unprotect] runs, for a migration tool.
func (f *Fence) UnprotectSQL(table string) ([]string, error) {
	if err := checkTable(table); err != nil {
		return nil, err
	}
	switch f.config.Dialect {
	case PostgreSQL:
		return f.postgresUnprotection(table), nil
	case MySQL:
		return mysqlUnprotection(table), nil
	default:
		return sqliteUnprotection(table), nil
	}
}

func (p Protection) validate() error {
	if err := checkTable(p.Table); err != nil {
		return err
	}
	if err := checkLiteral(p.Guard); err != nil {
		return err
	}
	for _, column := range p.columns() {
		if err := checkIdentifier(column); err != nil {
			return fmt.Errorf("column %q: %w", column, err)
		}
	}
	if p.Column == "" {
		return fencing.CheckName(p.Guard)
	}
	return fencing.CheckPrefix(p.Guard)
}

// columns returns every column that p names.
func (p Protection) columns() []string {
	if p.Column == "" {
		return p.Only
	}
	return append([]string{p.Column}, p.Only...)
}

// selectColumns returns a query without rows that fails if the table or one of the columns is misspelled.
func (p Protection) selectColumns(d Dialect) string {
	list := "1"
	for _, column := range p.columns() {
		list += ", t." + d.quoteName(column)
	}
	return "SELECT " + list + " FROM " + d.quote(p.Table) + " AS t WHERE 1 = 0"
}

// write is an event that has a trigger of its own, with the rows whose locks it needs.
type write struct {
	event string
	rows  []string
	hint  string // ends the message of a refusal
}

var writes = []write{
	{event: "INSERT", rows: []string{"NEW"}},
	{event: "UPDATE", rows: []string{"OLD", "NEW"}},
	{event: "DELETE", rows: []string{"OLD"}, hint: "; see --free-deletes"},
}

// triggerName returns a name such as fencelock_accounts_update, with the table's schema if it has one.
// It depends only on the table, so that a new protection can replace an old one without looking for it.
func triggerName(table, event string) string {
	schema, name := splitTable(table)
	trigger := "fencelock_" + name + "_" + strings.ToLower(event)
	if len(trigger) > maxIdentifier {
		sum := sha256.Sum256([]byte(name))
		trigger = fmt.Sprintf("fencelock_%x_%s", sum[:8], strings.ToLower(event))
	}
	return schema + trigger
}

// splitTable returns "schema." or "", and the table's own name.
func splitTable(table string) (schema, name string) {
	start := strings.Index(table, ".") + 1
	return table[:start], table[start:]
}

func execute(ctx context.Context, tx *sql.Tx, statements ...string) error {
	for _, statement := range statements {
		if _, err := tx.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

func unsupported(why string) error { return fmt.Errorf("%w: %s", errors.ErrUnsupported, why) }
