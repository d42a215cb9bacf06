package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// defaultPatience is how many seconds Do waits for a fence before it checks who holds it.
// The server ends the wait. If the client gave up instead, it would lose its connection,
// and MySQL would keep the abandoned session waiting, until no connections are left.
const defaultPatience = 1

// lockTimeout reports whether the server ended a wait for a row.
func lockTimeout(err error) bool {
	text := err.Error() // for drivers that report no SQLSTATE
	return sqlState(err) == "55P03" || strings.Contains(text, "due to lock timeout") ||
		strings.Contains(text, "Error 1205") || strings.Contains(text, "Lock wait timeout exceeded")
}

// evict terminates sessions that hold a fence under a lower token than ours. Those must
// not write any more, and if their processes are stopped or disconnected, they could hold
// the fence for hours. Servers let every user terminate that user's own sessions. evict
// reports whether there were any. A session that resumes at this very moment is
// terminated as well; its pool replaces it.
func (f *Fence) evict(ctx context.Context, db DB, seqs []fencing.Sequencer) (evicted bool, err error) {
	if f.sql.evict == "" {
		return false, nil
	}
	for _, seq := range seqs {
		found, err := f.evictFrom(ctx, db, seq)
		if err != nil {
			return evicted, fmt.Errorf("end the session that holds the fence of %q: %w", seq.Lock, err)
		}
		evicted = evicted || found
	}
	return evicted, nil
}

// evictFrom reads uncommitted data: in MySQL, the holder's mark.
func (f *Fence) evictFrom(ctx context.Context, db DB, seq fencing.Sequencer) (bool, error) {
	tx, err := db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadUncommitted})
	if err != nil {
		return false, err
	}
	defer tx.Rollback() // there is nothing to commit
	var found int64
	err = tx.QueryRowContext(ctx, f.sql.evict, seq.Lock, int64(seq.Token)).Scan(&found)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	if err == nil && f.sql.kill != "" {
		_, err = tx.ExecContext(ctx, fmt.Sprintf(f.sql.kill, found))
	}
	return found > 0, err
}
