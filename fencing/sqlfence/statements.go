package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
)

// Statements is the SQL that a [Fence] runs, for programs that use pgx, gorm or sqlc.
// Placeholders are those of the dialect; the arguments are (guard, token), in this order.
type Statements struct {
	// Schema creates the table if it does not exist. In PostgreSQL, two sessions that run
	// it at the same moment can make each other fail; [Fence.CreateTable] avoids that.
	Schema string

	// Advance (guard, token) raises the fence or refuses. It must be the first statement
	// of its transaction. After a refusal, roll the transaction back.
	//
	// PostgreSQL and SQLite: one row is affected if the token is admitted, none if it is
	// stale. MySQL: the last insert ID is the fence's token, which is higher than yours
	// if yours is stale; the number of affected rows depends on the connection's flags.
	Advance string

	// Highest (guard) returns the fence's token, or no row if there is none yet. In MySQL
	// it locks the row, because a transaction would otherwise read its own snapshot.
	Highest string
}

// statements is all SQL of one fence.
type statements struct {
	Statements

	glance  string // Highest, outside of a transaction: no locks
	marking string // Advance, and leaves the mark that Protect looks for
	unmark  string // (guard) takes the mark away; "": it ends with the transaction
	repair  string // (right token, guard, wrong token)
	evict   string // (guard, token) ends the sessions that hold the fence under a lower token, and counts them; "": cannot
	kill    string // ends the session that evict then only names
	turn    string // makes changes of the schema wait for each other; "": nothing to do

	// fenceIsID is set if, after advance and marking, the last insert ID is the fence's
	// token.
	fenceIsID bool

	// literals is set if statements that run in every transaction are sent with their
	// values in the text. For a statement with arguments, go-sql-driver prepares, runs
	// and closes it, which costs one more round trip.
	literals bool
}

// exec runs a statement with a guard and, if it has a second placeholder, a token.
func (s statements) exec(ctx context.Context, tx *sql.Tx, statement, guard string, token ...any) (sql.Result, error) {
	if !s.literals {
		return tx.ExecContext(ctx, statement, append([]any{guard}, token...)...)
	}
	// Hexadecimal digits need no quoting, and are the same bytes in every character set.
	statement = strings.Replace(statement, "?", fmt.Sprintf("x'%x'", guard), 1)
	for _, number := range token {
		statement = strings.Replace(statement, "?", fmt.Sprintf("%d", number), 1)
	}
	return tx.ExecContext(ctx, statement)
}

// statementsOf fills in the table's name.
func statementsOf(dialect Dialect, table string, patience int) statements {
	table = dialect.quote(table)
	switch dialect {
	case PostgreSQL:
		return postgresStatements(table, patience)
	case MySQL:
		return mysqlStatements(table)
	default:
		return sqliteStatements(table)
	}
}
