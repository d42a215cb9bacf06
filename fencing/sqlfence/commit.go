package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// commit distinguishes a commit that the database refused from one whose answer was lost.
func commit(tx *sql.Tx) error {
	err := tx.Commit()
	switch {
	case err == nil:
		return nil
	case refused(err):
		return fmt.Errorf("commit: %w", err)
	}
	return fmt.Errorf("commit: %w: %w", fencing.ErrUncertain, err)
}

// failedBefore is part of pgx's error when a statement of the transaction had failed and
// PostgreSQL therefore answered COMMIT with ROLLBACK.
const failedBefore = "commit unexpectedly resulted in rollback"

// refused reports whether the database itself said that the transaction was rolled back:
// after a serialization failure, or when a deferred constraint failed at the commit. With
// drivers that do not report the SQL state the outcome stays uncertain, and so does
// 40003, "statement completion unknown".
func refused(err error) bool {
	if strings.Contains(err.Error(), failedBefore) {
		return true
	}
	state := sqlState(err)
	return state != "40003" && (strings.HasPrefix(state, "40") || strings.HasPrefix(state, "23") || strings.HasPrefix(state, "P0"))
}

// sqlState returns the SQLSTATE in err, or "" if the driver reports none.
func sqlState(err error) string {
	var answer interface{ SQLState() string }
	if errors.As(err, &answer) {
		return answer.SQLState()
	}
	return ""
}

// ended returns ctx's error joined with its cause, for example a lost lock.
func ended(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if err == nil || errors.Is(cause, err) {
		return cause
	}
	return fmt.Errorf("%w: %w", err, cause)
}
