package sqlfence

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/keys"
)

// Protection names the lock that guards each row of a table.
type Protection struct {
	// Table is the table to protect: TABLE or SCHEMA.TABLE.
	Table string

	// Guard is the lock's name, or the first part of it if Column is set.
	Guard string

	// Column has the rest of the name: with the guard "accounts/" and the column "id",
	// the lock "accounts/42" guards the row with ID 42. If no column has the right text,
	// add a generated one. Without Column, one lock guards the whole table. Rows in which
	// Column is NULL have no guard and cannot be written.
	Column string
}

// Protect adds triggers to a table that refuse to insert, update or delete a row unless
// the same transaction has passed the fence of the row's guard. An update that changes
// the guard needs both. This also refuses code that forgot to call Do, and statements
// typed into the database's shell. Roll back the transaction of a refused statement. In
// PostgreSQL and MySQL, the refusal has the SQL state [Unfenced].
//
// PostgreSQL identifies the transaction that has passed a fence by its ID, so it does not
// matter how the fence was passed. MySQL and SQLite have no such ID. There, only
// [Fence.Do] can write, or SQL in a block as schema/README.md describes it.
//
// The package comment lists what triggers cannot refuse and privileges have to. If it is
// clear beforehand that the triggers would leave a gap, the error is
// [errors.ErrUnsupported].
//
// Calling Protect again is cheap, and applies a changed guard or column. The schema must be
// installed; in MySQL, in the table's database.
func (f *Fence) Protect(ctx context.Context, db DB, p Protection) error {
	if err := p.validate(); err != nil {
		return fmt.Errorf("protect: %w", err)
	}
	err := f.withSchemaLock(ctx, db, func(tx *sql.Tx) error { return f.exchange(ctx, tx, p.Table, &p) })
	if err != nil {
		return fmt.Errorf("protect %s: %w", p.Table, suggestInstall(err))
	}
	return nil
}

// ProtectSQL returns the statements with which [Fence.Protect] creates its triggers, for a
// migration tool. They do not look for the gaps that Protect reports, and do not drop the
// triggers of an earlier protection.
func (f *Fence) ProtectSQL(p Protection) ([]string, error) {
	if err := p.validate(); err != nil {
		return nil, err
	}
	triggers, err := f.triggers(p)
	var statements []string
	for _, t := range triggers {
		statements = append(statements, t.create)
	}
	return statements, err
}

func (f *Fence) triggers(p Protection) ([]trigger, error) {
	switch f.config.Dialect {
	case PostgreSQL:
		return f.postgresTriggers(p), nil
	case MySQL:
		return mysqlTriggers(p), nil
	default:
		return sqliteTriggers(p)
	}
}

// writes lists the events that triggers watch, and the rows whose guards each needs.
var writes = []struct {
	event string
	rows  []string
}{{"INSERT", []string{"NEW"}}, {"UPDATE", []string{"OLD", "NEW"}}, {"DELETE", []string{"OLD"}}}

// Unprotect removes the triggers.
func (f *Fence) Unprotect(ctx context.Context, db DB, table string) error {
	if err := checkTable(table); err != nil {
		return fmt.Errorf("unprotect: %w", err)
	}
	err := f.withSchemaLock(ctx, db, func(tx *sql.Tx) error { return f.exchange(ctx, tx, table, nil) })
	if err != nil {
		return fmt.Errorf("unprotect %s: %w", table, err)
	}
	return nil
}

// Unfenced is the SQL state of a write that the triggers of [Fence.Protect] refuse.
const Unfenced = "FENCE"

// notEntered is the refusal in MySQL, which allows 128 characters, and in SQLite.
const notEntered = "fencelock: refused: this transaction has not entered the fence of the row. Use the fence as a block, or in Go Fence.Do."

func (p Protection) validate() error {
	if err := checkTable(p.Table); err != nil {
		return err
	}
	if err := checkLiteral(p.Guard); err != nil {
		return err
	}
	if p.Column == "" {
		return keys.CheckName(p.Guard)
	}
	if err := checkIdentifier(p.Column); err != nil {
		return fmt.Errorf("column %q: %w", p.Column, err)
	}
	return keys.CheckPrefix(p.Guard)
}

// trigger protects a table. Its name is derived from its text, so two triggers with the
// same name do the same.
type trigger struct {
	name   string
	create string
}

const (
	triggerPrefix = "fencelock_"
	ownName       = "\x00" // stands for the trigger's name in its statement
)

// named inserts a name that depends on the statement.
func named(statement string) trigger {
	sum := sha256.Sum256([]byte(statement))
	name := fmt.Sprintf("%s%x", triggerPrefix, sum[:8])
	return trigger{name: name, create: strings.ReplaceAll(statement, ownName, name)}
}

// protector protects one table in one kind of database.
type protector interface {
	// checkGaps returns an error if triggers would not see every write.
	checkGaps() error
	// present returns the names of the triggers on the table that belong to any
	// protection.
	present() ([]string, error)
	remove(trigger string) error
}

// exchange replaces a table's triggers with those of p, or removes them if p is nil. It
// creates new triggers before it drops old ones, so the table is never unprotected.
func (f *Fence) exchange(ctx context.Context, tx *sql.Tx, table string, p *Protection) error {
	s := site{ctx: ctx, tx: tx, dialect: f.config.Dialect, table: table}
	on, err := s.protector()
	if err != nil {
		return err
	}
	var wanted []trigger
	if p != nil {
		if wanted, err = f.triggers(*p); err != nil {
			return err
		}
		if err := s.hasColumn(p.Column); err != nil {
			return err
		}
		if err := on.checkGaps(); err != nil {
			return err
		}
	}
	present, err := on.present()
	if err != nil {
		return err
	}
	for _, t := range wanted {
		if i := slices.Index(present, t.name); i >= 0 {
			present = slices.Delete(present, i, i+1)
		} else if err := execute(ctx, tx, t.create); err != nil {
			return err
		}
	}
	for _, name := range present {
		if err := on.remove(name); err != nil {
			return err
		}
	}
	return nil
}

func (s site) protector() (protector, error) {
	switch s.dialect {
	case PostgreSQL:
		return postgresTable{s}, nil
	case MySQL:
		return onMySQL(s)
	default:
		return onSQLite(s)
	}
}

// site is what protectors work with.
type site struct {
	ctx     context.Context
	tx      *sql.Tx
	dialect Dialect
	table   string // as the caller spells it
}

// hasColumn reports a misspelled column before any trigger is created.
func (s site) hasColumn(name string) error {
	if name == "" {
		return nil
	}
	return execute(s.ctx, s.tx, "SELECT t."+s.dialect.quote(name)+" FROM "+s.dialect.quote(s.table)+" AS t WHERE 1 = 0")
}

// names reads a column of text.
func (s site) names(query string, args ...any) ([]string, error) {
	rows, err := s.tx.QueryContext(s.ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var names []string
	for rows.Next() {
		var name string
		if err := rows.Scan(&name); err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	return names, rows.Err()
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
