package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// calls holds one dialect's statements for using its schema. See [Fence.localize] for PostgreSQL's names.
type calls struct {
	leave   string // (guard, token) closes protected tables, and fails if the transaction that entered has ended
	highest string // (guard)
	repair  string // (right token, guard, wrong token)
	prune   string // a format for a prefix and a token
}

var callsOf = map[Dialect]calls{
	PostgreSQL: {
		leave:   `SELECT fencelock.check($1, $2)`,
		highest: `SELECT token FROM fencelock.fence WHERE guard = $1`,
		repair:  `UPDATE fencelock.fence SET token = $1 WHERE guard = $2 AND token = $3`,
		prune:   `SELECT fencelock.prune('%s', %d)`,
	},
	MySQL: {
		leave:   `CALL fencelock_leave(?, ?)`,
		highest: `SELECT token FROM fencelock_fence WHERE guard = ?`,
		repair:  `UPDATE fencelock_fence SET token = ? WHERE guard = ? AND token = ?`,
		prune:   `CALL fencelock_prune('%s', %d)`,
	},
	SQLite: {
		leave:   `INSERT INTO fencelock_leave VALUES (?, ?)`,
		highest: `SELECT token FROM fencelock_fence WHERE guard = ?`,
		repair:  `UPDATE fencelock_fence SET token = ? WHERE guard = ? AND token = ?`,
		prune:   `INSERT INTO fencelock_prune VALUES ('%s', %d)`,
	},
}

// ErrRestart means that the transaction did not pass the fence and is over, and that a
// new one may succeed. [Fence.Do] never returns it.
var ErrRestart = errors.New("run the transaction again")

// The schemas' error codes; docs/guides/sql.md has all of them.
const (
	codeStale       = "FL001"
	codeBelowFloor  = "FL002"
	codeEnded       = "FL003"
	codeCannotEvict = "FL005"
	codeCrossed     = "FL006"
	codeLost        = "FL008"
)

// refusalText matches the schemas' errors by their text, because not every driver reports
// the SQLSTATE.
var refusalText = regexp.MustCompile(`fencelock (FL\d{3}): (?:token \d+ is stale: the \w+ is at (\d+))?`)

// parseRefusal returns the error code in err, or "", and the token of the fence or floor, or 0.
func parseRefusal(err error) (code string, at fencing.Token) {
	match := refusalText.FindStringSubmatch(err.Error())
	if match == nil {
		return "", 0
	}
	at, _ = fencing.ParseToken(match[2])
	return match[1], at
}

// querier is what database/sql and pgx have in common.
type querier interface {
	exec(ctx context.Context, statement string, args ...any) error
	queryRow(ctx context.Context, query string, args ...any) scanner
}

type scanner interface{ Scan(dest ...any) error }

// mysqlArguments returns a guard and a token as literals. With placeholders, go-sql-driver prepares, runs and closes
// the statement, which costs a round trip. Hexadecimal digits need no quoting, and are the same bytes in every character set.
func mysqlArguments(seq fencing.Sequencer) string {
	return fmt.Sprintf("x'%x', %d", seq.Lock, seq.Token)
}

// callLeave ends the block that a pass has entered.
func (f *Fence) callLeave(ctx context.Context, tx querier, seq fencing.Sequencer) error {
	if f.config.Dialect == MySQL {
		return tx.exec(ctx, strings.Replace(f.calls.leave, "?, ?", mysqlArguments(seq), 1))
	}
	return tx.exec(ctx, f.calls.leave, seq.Lock, int64(seq.Token))
}

// callPass passes a fence, and returns the receipt. If entering is set, it also makes protected tables writable until callLeave.
func (f *Fence) callPass(ctx context.Context, tx querier, seq fencing.Sequencer, entering bool) (receipt string, err error) {
	earlier := remembered.of(seq)
	switch f.config.Dialect {
	case PostgreSQL: // passing the fence always opens protected tables
		err = tx.queryRow(ctx, f.localize(`SELECT fencelock.advance($1, $2, $3)`), seq.Lock, int64(seq.Token), earlier).Scan(&receipt)
	case MySQL:
		err = tx.queryRow(ctx, fmt.Sprintf(`CALL fencelock_pass(%s, x'%x', %t)`, mysqlArguments(seq), earlier, entering)).Scan(&receipt)
	case SQLite:
		err = tx.exec(ctx, `INSERT INTO fencelock_pass VALUES (?, ?, ?, ?)`, seq.Lock, int64(seq.Token), earlier, entering)
		if err == nil {
			err = tx.queryRow(ctx, `SELECT stem || passes FROM main.fencelock_fence WHERE guard = ?`, seq.Lock).Scan(&receipt)
		}
	}
	return receipt, err
}

// pass passes the fences in order, and returns a receipt for each. The caller must store them before the holder reads anything.
func (f *Fence) pass(ctx context.Context, tx querier, seqs []fencing.Sequencer, entering bool) ([]string, error) {
	var receipts []string
	for _, seq := range seqs {
		receipt, err := f.callPass(ctx, tx, seq, entering)
		if err != nil {
			return nil, f.translate(ctx, tx, seq, err)
		}
		receipts = append(receipts, receipt)
	}
	return receipts, nil
}

// translate converts a database error from passing a fence to one of this package's errors.
func (f *Fence) translate(ctx context.Context, tx querier, seq fencing.Sequencer, err error) error {
	code, at := parseRefusal(err)
	switch {
	case code == codeStale || code == codeBelowFloor:
		if f.config.Dialect == SQLite { // SQLite's errors have fixed messages, and leave the transaction open
			const query = `SELECT COALESCE((SELECT token FROM fencelock_fence WHERE guard = ?1),
	(SELECT max(token) FROM fencelock_floor WHERE substr(?1, 1, length(prefix)) = prefix))`
			_ = tx.queryRow(ctx, query, seq.Lock).Scan(&at) // the token is stale even if this fails
		}
		return stale(seq, at, code)
	case code == codeCrossed:
		err = errCrossed
	case code == codeLost:
		err = errLost
	case code == codeEnded:
		err = ErrNoTransaction
	case hasState(err, "40001") || hasState(err, "40P01"):
		err = fmt.Errorf("%w: %w", ErrRestart, err)
	}
	return fmt.Errorf("pass the fence of %q: %w", seq.Lock, suggestInstall(err))
}

var errCrossed = fmt.Errorf("%w: another holder, a bypass, TRUNCATE or an insert without the lock may have written since an "+
	"earlier transaction of this holder; take the lock again and redo the work from a fresh read", fencing.ErrStale)

var errLost = fmt.Errorf("%w: a committed transaction of this holder is gone, as after a failover or a restore; "+
	"take the lock again, and check the data", fencing.ErrFenceLost)

// stale returns a [*fencing.StaleError] that also says where to find the other reasons for a refusal.
func stale(seq fencing.Sequencer, at fencing.Token, code string) error {
	var err error = &fencing.StaleError{Guard: seq.Lock, Token: seq.Token, Highest: at}
	if code == codeBelowFloor {
		err = fmt.Errorf("below the floor of a pruned database: %w", err)
	}
	return fmt.Errorf("%w (if every holder is refused, see docs/guides/sql.md)", err)
}

// hasState reports whether err has this SQLSTATE. go-sql-driver has it only in the text.
func hasState(err error, state string) bool {
	return sqlState(err) == state || strings.Contains(err.Error(), "("+state+")")
}

// missingSchema matches what the three databases say about a schema, table or function that does not exist.
var missingSchema = regexp.MustCompile(`no such table: \S*fencelock_|(fencelock[._]\w+|schema "\w+")[\w(), ."']* (does not|doesn't) exist`)

// deniedSchema matches PostgreSQL's error for a role that was not granted access when the schema was installed.
var deniedSchema = regexp.MustCompile(`permission denied for (schema fencelock|function (fencelock_)?advance)`)

func suggestInstall(err error) error {
	switch {
	case missingSchema.MatchString(err.Error()):
		return fmt.Errorf(`%w; install the schema with Fence.Install or "fencelock sql"`, err)
	case deniedSchema.MatchString(err.Error()):
		return fmt.Errorf(`%w; the fence's owner can let this role in with Fence.Install or "fencelock sql postgresql --grant ROLE"`, err)
	}
	return err
}

// highest reads a fence; it returns 0 if there is none.
func (f *Fence) highest(ctx context.Context, db querier, guard string) (fencing.Token, error) {
	var token int64
	err := db.queryRow(ctx, f.calls.highest, guard).Scan(&token)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return 0, fmt.Errorf("read the fence of %q: %w", guard, suggestInstall(err))
	}
	return fencing.Token(token), nil
}
