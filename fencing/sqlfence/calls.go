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

// calls is how one dialect calls what its schema defines.
type calls struct {
	advance string // (guard, token)
	enter   string // (guard, token) advance, and opens protected tables
	leave   string // (guard, token) closes them, and fails if the transaction that entered has ended
	highest string // (guard)
	repair  string // (right token, guard, wrong token)
	prune   string // a format for one token
}

var callsOf = map[Dialect]calls{
	PostgreSQL: {
		advance: `SELECT fencelock_advance($1, $2)`,
		enter:   `SELECT fencelock_advance($1, $2)`,
		leave:   `SELECT fencelock_check($1, $2)`,
		highest: `SELECT token FROM fencelock_fence WHERE guard = $1`,
		repair:  `UPDATE fencelock_fence SET token = $1 WHERE guard = $2 AND token = $3`,
		prune:   `SELECT fencelock_prune(%d)`,
	},
	MySQL: {
		advance: `CALL fencelock_advance(?, ?)`,
		enter:   `CALL fencelock_enter(?, ?)`,
		leave:   `CALL fencelock_leave(?, ?)`,
		highest: `SELECT token FROM fencelock_fence WHERE guard = ?`,
		repair:  `UPDATE fencelock_fence SET token = ? WHERE guard = ? AND token = ?`,
		prune:   `CALL fencelock_prune(%d)`,
	},
	SQLite: {
		advance: `INSERT INTO fencelock_advance VALUES (?, ?)`,
		enter:   `INSERT INTO fencelock_enter VALUES (?, ?)`,
		leave:   `INSERT INTO fencelock_leave VALUES (?, ?)`,
		highest: `SELECT token FROM fencelock_fence WHERE guard = ?`,
		repair:  `UPDATE fencelock_fence SET token = ? WHERE guard = ? AND token = ?`,
		prune:   `INSERT INTO fencelock_prune VALUES (%d)`,
	},
}

// ErrRestart means that the transaction did not pass the fence and is over, and that a
// new one may succeed. [Fence.Do] never returns it.
var ErrRestart = errors.New("run the transaction again")

// The schemas' error codes; docs/sql.md has all of them.
const (
	codeStale       = "FL001"
	codeBelowFloor  = "FL002"
	codeEnded       = "FL003"
	codeCannotEvict = "FL005"
)

// refusalText matches the schemas' errors by their text, because not every driver reports
// the SQLSTATE.
var refusalText = regexp.MustCompile(`fencelock (FL\d{3}): (?:token \d+ is stale: the \w+ is at (\d+))?`)

// parseRefusal returns the code in err, or "", and where the fence or the floor is, or 0.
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

// call runs one of the calls that take a guard and a token.
func (f *Fence) call(ctx context.Context, tx querier, statement string, seq fencing.Sequencer) error {
	if f.config.Dialect != MySQL {
		return tx.exec(ctx, statement, seq.Lock, int64(seq.Token))
	}
	// With arguments, go-sql-driver prepares, runs and closes the statement, which costs a round trip.
	// Hexadecimal digits need no quoting, and are the same bytes in every character set.
	return tx.exec(ctx, strings.Replace(statement, "?, ?", fmt.Sprintf("x'%x', %d", seq.Lock, seq.Token), 1))
}

// pass runs advance or enter, and translates the database's refusal.
func (f *Fence) pass(ctx context.Context, tx querier, statement string, seq fencing.Sequencer) error {
	err := f.call(ctx, tx, statement, seq)
	if err == nil {
		return nil
	}
	code, at := parseRefusal(err)
	switch {
	case code == codeStale || code == codeBelowFloor:
		if f.config.Dialect == SQLite { // its errors are fixed texts, and leave the transaction open
			const query = `SELECT COALESCE((SELECT token FROM fencelock_fence WHERE guard = ?), (SELECT token FROM fencelock_floor))`
			_ = tx.queryRow(ctx, query, seq.Lock).Scan(&at) // the token is stale even if this fails
		}
		return stale(seq, at, code)
	case hasState(err, "40001") || hasState(err, "40P01"):
		err = fmt.Errorf("%w: %w", ErrRestart, err)
	}
	return fmt.Errorf("pass the fence of %q: %w", seq.Lock, suggestInstall(err))
}

// stale returns a [*fencing.StaleError] that also names the other reasons for a refusal.
func stale(seq fencing.Sequencer, at fencing.Token, code string) error {
	var err error = &fencing.StaleError{Guard: seq.Lock, Token: seq.Token, Highest: at}
	if code == codeBelowFloor {
		err = fmt.Errorf("below the floor of a pruned database: %w", err)
	}
	return fmt.Errorf("%w (if new holders are refused too, give the cluster --token-floor now on its first start, or repair the fence)", err)
}

// hasState reports whether err has this SQLSTATE. go-sql-driver has it only in the text.
func hasState(err error, state string) bool {
	return sqlState(err) == state || strings.Contains(err.Error(), "("+state+")")
}

// missingSchema matches what the three databases say about a table or function that does not exist.
var missingSchema = regexp.MustCompile(`no such table: \S*fencelock_|fencelock_\w+\S*( \w+\))? (does not|doesn't) exist`)

func suggestInstall(err error) error {
	if missingSchema.MatchString(err.Error()) {
		return fmt.Errorf(`%w; install the schema with Fence.Install or "fencelock sql"`, err)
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
