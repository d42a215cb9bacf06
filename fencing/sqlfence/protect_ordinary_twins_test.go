package sqlfence_test

// This file runs a script of interleaved transactions in two databases, step by step. Both have a fence, but only one has
// protected its tables. Each step must have the same outcome in both: the same rows, count, error or wait.
//
// The comparison is worthless unless a script always does the same, so it leaves nothing to chance:
//
//   - A step ends when its statement has, or when the server shows that it waits for a lock. The session's later steps are
//     put off until it is free.
//   - At most one session is left waiting, because two would race when they wake up. If A and B both wait, they are in a deadlock.
//   - A deadlock ends the script. Its victim is the server's choice, and InnoDB counts the writes of triggers when it chooses.
//   - InnoDB purges no deleted row during a script, because that would widen the locks on gaps at an arbitrary moment.

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// Scripts are written for these tables. The lock accounts/N guards account N, its profile and its cards.
var twinTables = []string{
	"CREATE TABLE branches (id INT PRIMARY KEY, opened INT)",
	`CREATE TABLE accounts (id SERIAL PRIMARY KEY, email VARCHAR(20) UNIQUE, branch INT, balance INT DEFAULT 0, note INT DEFAULT 0,
		FOREIGN KEY (branch) REFERENCES branches (id))`,
	"CREATE TABLE profiles (id INT PRIMARY KEY, balance INT DEFAULT 0, note INT DEFAULT 0)",
	"CREATE TABLE cards (id INT PRIMARY KEY, account INT, balance INT DEFAULT 0, note INT DEFAULT 0)",
	`CREATE TABLE loans (id SERIAL PRIMARY KEY, branch INT, account INT, amount INT,
		FOREIGN KEY (branch) REFERENCES branches (id), FOREIGN KEY (account) REFERENCES accounts (id))`,
}

var twinTableNames = []string{"loans", "cards", "profiles", "accounts", "branches"}

// Each script begins with these rows. The locks of the accounts 10, 40, 50 and 101 have been used before, and the others have not.
// The next ID that the database chooses is 101.
const twinRows = `
	A INSERT INTO branches VALUES (1, 0), (2, 0)
	A INSERT INTO accounts (id, email, branch) VALUES (10, 'a', 1), (20, 'b', 2), (100, 'z', NULL)
	H holds 10
	H INSERT INTO cards (id, account) VALUES (1, 10), (2, 10)
	H holds 40
	H holds 50
	H holds 101
	H commits`

// twinSettings are the settings of the sessions A and B.
type twinSettings struct {
	name       string
	statements []string
}

// everyIsolation returns a dialect's isolation levels, and in MariaDB each of them with and without innodb_snapshot_isolation.
func everyIsolation(dialect sqlfence.Dialect) []twinSettings {
	if dialect == sqlfence.SQLite {
		return []twinSettings{{name: "SERIALIZABLE"}}
	}

	var all []twinSettings
	for _, level := range []string{"READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"} {
		set := "SET SESSION TRANSACTION ISOLATION LEVEL " + level
		switch {
		case dialect == sqlfence.PostgreSQL:
			all = append(all, twinSettings{level, []string{"SET default_transaction_isolation = '" + level + "'"}})
		case servers.WantMySQL():
			all = append(all, twinSettings{level, []string{set}})
		default:
			all = append(all,
				twinSettings{level, []string{set, "SET innodb_snapshot_isolation = OFF"}},
				twinSettings{level + " with snapshot isolation", []string{set, "SET innodb_snapshot_isolation = ON"}})
		}
	}
	return all
}

// scriptStep is a line of a script. The sessions A and B take no lock. H is a holder, at the default isolation level: "H holds 42"
// passes the fence of accounts/42, in a transaction that lasts until "H commits".
type scriptStep struct {
	session, statement string
	failed             bool // known once it has run
}

func (s scriptStep) String() string { return s.session + " " + s.statement }

func parseScript(script string) []scriptStep {
	var steps []scriptStep
	for line := range strings.Lines(strings.TrimSpace(script)) {
		session, statement, _ := strings.Cut(strings.TrimSpace(line), " ")
		steps = append(steps, scriptStep{session: session, statement: statement})
	}
	return steps
}

var (
	insertsGuardedRow = regexp.MustCompile(`^(INSERT|INSERT IGNORE|REPLACE) INTO (accounts|profiles) `)
	firstValue        = regexp.MustCompile(`\((\d+)`)
)

// accounts returns the accounts whose fences the step passes, or whose rows it may insert.
func (s scriptStep) accounts() []string {
	if account, passes := strings.CutPrefix(s.statement, "holds "); passes {
		return []string{account}
	}

	var accounts []string
	if insertsGuardedRow.MatchString(s.statement) {
		for _, match := range firstValue.FindAllStringSubmatch(s.statement, -1) {
			accounts = append(accounts, match[1])
		}
	}
	return accounts
}

func (s scriptStep) sharesLockWith(other scriptStep) bool {
	return slices.ContainsFunc(s.accounts(), func(account string) bool { return slices.Contains(other.accounts(), account) })
}

func (s scriptStep) locksAFence() bool {
	return insertsGuardedRow.MatchString(s.statement) || len(s.accounts()) > 0
}

// undoesAnInsert reports whether the step has taken back an insert, without ending its transaction.
func (s scriptStep) undoesAnInsert() bool {
	return s.failed && insertsGuardedRow.MatchString(s.statement) || strings.HasPrefix(s.statement, "ROLLBACK TO ")
}

// isEndedBy reports whether a later step ends the transaction of this one.
func (s scriptStep) isEndedBy(later scriptStep) bool {
	return later.session == s.session && slices.Contains([]string{"COMMIT", "ROLLBACK", "commits"}, later.statement)
}

// The outcomes of a statement that has not ended.
const (
	outcomeWaits    = "waits"
	outcomeDeadlock = "deadlock"
)

// twins are the two databases.
type twins struct{ plain, protected *twin }

func newTwins(t *testing.T, dialect sqlfence.Dialect, freeInserts bool) twins {
	pair := twins{newTwin(t, dialect), newTwin(t, dialect)}
	for table, column := range map[string]string{"accounts": "id", "profiles": "id", "cards": "account"} {
		require.NoError(t, pair.protected.fence.Protect(t.Context(), pair.protected, sqlfence.Protection{
			Table: table, Guard: "accounts/", Column: column, Only: []string{"balance"}, FreeDeletes: true, FreeInserts: freeInserts}))
	}
	return pair
}

// compare runs a script in both databases, and returns the transcript. If a step differs in a way that is not allowed,
// the transcript ends with it.
func (pair twins) compare(t *testing.T, settings twinSettings, script string) (transcript string, same bool) {
	for _, db := range []*twin{pair.plain, pair.protected} {
		db.reset(t, settings)
		defer db.rollBack(t)
	}

	steps := parseScript(script + "\nH commits\nA COMMIT\nB COMMIT")
	for _, table := range twinTableNames {
		steps = append(steps, scriptStep{session: "H", statement: "SELECT * FROM " + table + " ORDER BY id"})
	}

	var history []scriptStep
	for len(steps) > 0 {
		step := scriptStep{session: "H", statement: "commits"} // a wait for the holder must not be mistaken for a deadlock
		if waiter := pair.plain.waiter; waiter == nil || len(pair.plain.held) == 0 {
			next := slices.IndexFunc(steps, func(s scriptStep) bool { return waiter == nil || s.session != waiter.name && s.session != "H" })
			step, steps = steps[next], slices.Delete(slices.Clone(steps), next, next+1)
		}

		var resumed scriptStep
		if pair.protected.waiter != nil {
			resumed = pair.protected.waiter.step
		}
		want, got := pair.plain.take(t, step), pair.protected.take(t, step)
		step.failed, resumed.failed = strings.HasPrefix(got.own, "Error "), strings.HasPrefix(got.waiter, "Error ")
		history = append(history, step)
		if resumed.failed {
			history = append(history, resumed)
		}

		transcript += fmt.Sprintf("%s\n\t%s\n", step, want)
		switch {
		case got == want && got.own != outcomeDeadlock:
			continue
		case got == want:
			return transcript, true
		}

		transcript += fmt.Sprintf("\tbut with protection: %s\n", got)
		switch {
		case got.own == outcomeDeadlock:
			return transcript, pair.protected.mayDiffer(step, got.own, history) || pair.protected.mayDiffer(resumed, got.own, history)
		case got.own == want.own:
			return transcript, pair.protected.mayDiffer(resumed, got.waiter, history)
		}
		return transcript, pair.protected.mayDiffer(step, got.own, history)
	}
	return transcript, true
}

// mayDiffer reports whether a step of the protected database may have this outcome, whatever it has in the plain one.
// Only MariaDB and MySQL have such differences, because their inserts lock the fence of the row's lock:
//
//   - An insert and a holder of that lock wait for each other.
//   - The insert gets error 1020 after that holder's pass.
//   - Inserts for one lock take turns, even if they go into different tables, or if the first one has been undone.
//   - MySQL turns the lock of an undone insert into one on a gap, which also holds up the fences of other locks.
func (db *twin) mayDiffer(step scriptStep, outcome string, history []scriptStep) bool {
	waits := outcome == outcomeWaits || outcome == outcomeDeadlock
	for i, earlier := range history {
		isOpen := !slices.ContainsFunc(history[i:], earlier.isEndedBy)
		switch {
		case db.dialect != sqlfence.MySQL || earlier.session == step.session:
		case servers.WantMySQL() && waits && isOpen && earlier.undoesAnInsert() && step.locksAFence():
			return true
		case !step.sharesLockWith(earlier):
		case waits && isOpen, strings.HasPrefix(outcome, "Error 1020 ") && earlier.session == "H":
			return true
		}
	}
	return false
}

// twin is one of the two databases, with the sessions of the scripts.
type twin struct {
	*database
	fence    *sqlfence.Fence
	name     string // in MariaDB and MySQL, whose errors mention it
	admin    *sql.Conn
	sessions map[string]*twinSession
	waiter   *twinSession // or nil
	held     []string     // the accounts whose fences H has passed in its open transaction
	token    int          // of that transaction; each has a new one, because an insert retires the last
}

type twinSession struct {
	*sql.Conn
	name  string
	id    string      // as the server's views show it
	step  scriptStep  // the last one that it has begun
	ended chan string // gets the outcome of that step
}

func newTwin(t *testing.T, dialect sqlfence.Dialect) *twin {
	db := &twin{database: open(t, dialect), sessions: map[string]*twinSession{}}
	for _, statement := range twinTables {
		db.exec(t, db.translate(statement))
	}
	db.fence = db.patientFence(t, sqlfence.Config{})

	db.admin = db.single(t)
	if dialect == sqlfence.MySQL {
		db.admin, db.name = db.asRoot(t).single(t), db.login(t).DBName
	}
	for _, name := range []string{"A", "B", "H"} {
		s := &twinSession{Conn: db.single(t), name: name, ended: make(chan string, 1)}
		db.sessions[name] = s
		switch dialect {
		case sqlfence.PostgreSQL:
			s.id = db.must(t, s.Conn, "SET deadlock_timeout = '10ms'", "SELECT pg_backend_pid()")
		case sqlfence.MySQL:
			s.id = db.must(t, s.Conn, "SELECT CONNECTION_ID()")
		case sqlfence.SQLite: // it has no queue, so a wait shows as SQLITE_BUSY
			db.must(t, s.Conn, "PRAGMA busy_timeout = 0")
		}
	}
	return db
}

// reset prepares the database for a script.
func (db *twin) reset(t *testing.T, settings twinSettings) {
	tables := append(slices.Clone(twinTableNames), db.table("fence"))
	switch db.dialect {
	case sqlfence.PostgreSQL:
		db.must(t, db.admin, "TRUNCATE "+strings.Join(tables, ", ")+" RESTART IDENTITY", "SELECT setval('accounts_id_seq', 100)")
	case sqlfence.MySQL:
		db.must(t, db.admin, "SET foreign_key_checks = 0")
		for _, table := range tables {
			db.must(t, db.admin, "TRUNCATE "+table)
		}
		db.must(t, db.admin, "START TRANSACTION WITH CONSISTENT SNAPSHOT") // holds back the purge
	case sqlfence.SQLite:
		for _, table := range tables {
			db.must(t, db.admin, "DELETE FROM "+table)
		}
	}

	for _, step := range parseScript(twinRows) {
		require.Must(db.perform(step))(t)
	}
	db.must(t, db.sessions["A"].Conn, settings.statements...)
	db.must(t, db.sessions["B"].Conn, settings.statements...)
}

// rollBack ends all transactions of a script.
func (db *twin) rollBack(t *testing.T) {
	for _, s := range db.sessions {
		if s != db.waiter {
			_, _ = s.ExecContext(t.Context(), "ROLLBACK") // fails in SQLite if there is none
		}
	}
	if db.waiter != nil {
		<-db.waiter.ended
		db.must(t, db.waiter.Conn, "ROLLBACK")
	}
	db.waiter, db.held = nil, nil
}

// stepOutcome is what a step has led to, for its own statement and for one that was waiting.
type stepOutcome struct{ own, waiter string }

func (o stepOutcome) String() string {
	if o.waiter == "" {
		return o.own
	}
	return o.own + "; the waiting statement: " + o.waiter
}

// take begins a step, and returns once no statement is running.
func (db *twin) take(t *testing.T, step scriptStep) stepOutcome {
	s, earlier := db.sessions[step.session], db.waiter
	s.step = step
	go func() {
		outcome, err := db.perform(step)
		if err != nil {
			outcome = strings.ReplaceAll(err.Error(), "`"+db.name+"`.", "")
		}
		s.ended <- outcome
	}()

	outcome := stepOutcome{own: db.settle(t, s)}
	if earlier != nil {
		outcome.waiter = db.settle(t, earlier)
		if outcome.own == outcomeWaits && outcome.waiter == outcomeWaits { // until the server notices the deadlock
			select {
			case outcome.own = <-s.ended:
			case outcome.waiter = <-earlier.ended:
			}
		}

		// The end of one statement may have freed the other.
		if outcome.own == outcomeWaits {
			outcome.own = db.settle(t, s)
		} else if outcome.waiter == outcomeWaits {
			outcome.waiter = db.settle(t, earlier)
		}
	}

	switch outcomeWaits {
	case outcome.own:
		db.waiter = s
	case outcome.waiter:
		db.waiter = earlier
	default:
		db.waiter = nil
	}
	if strings.Contains(strings.ToLower(outcome.String()), outcomeDeadlock) {
		return stepOutcome{own: outcomeDeadlock}
	}
	return outcome
}

// settle returns the outcome of a session's statement, as soon as that has ended or waits for a lock.
func (db *twin) settle(t *testing.T, s *twinSession) string {
	for pause := 4 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		select {
		case outcome := <-s.ended:
			return outcome
		case <-time.After(pause):
		}
		if db.waitsForLock(t, s) {
			return outcomeWaits
		}
	}
}

// waitsForLock reports whether the server shows a session as waiting for a lock.
func (db *twin) waitsForLock(t *testing.T, s *twinSession) (waits bool) {
	switch db.dialect {
	case sqlfence.PostgreSQL:
		require.NoError(t, db.admin.QueryRowContext(t.Context(), "SELECT pg_blocking_pids("+s.id+") <> '{}'").Scan(&waits))
	case sqlfence.MySQL: // information_schema.innodb_trx is a cache, which is not refreshed while somebody keeps reading it
		var engine, name, status string
		require.NoError(t, db.admin.QueryRowContext(t.Context(), "SHOW ENGINE INNODB STATUS").Scan(&engine, &name, &status))
		_, transactions, _ := strings.Cut(status, "LIST OF TRANSACTIONS FOR EACH SESSION") // comes after the latest deadlock
		for transaction := range strings.SplitSeq(transactions, "---TRANSACTION") {
			waits = waits || strings.Contains(transaction, " thread id "+s.id+",") && strings.Contains(transaction, "LOCK WAIT")
		}
	}
	return waits
}

// perform runs a step to its end, and returns the rows that it has read or the count of those that it has changed.
func (db *twin) perform(step scriptStep) (string, error) {
	conn := db.sessions[step.session].Conn
	block := func(call, account string) string {
		return db.call(call, fmt.Sprintf("'accounts/%s', %d", account, db.token))
	}

	var statements []string
	switch account, passes := strings.CutPrefix(step.statement, "holds "); {
	case passes:
		if len(db.held) == 0 {
			statements = append(statements, "BEGIN")
			db.token++
		}
		if _, err := db.run(conn, append(statements, block("enter", account))...); err != nil {
			_, _ = db.run(conn, "ROLLBACK")
			db.held = nil
			return "", err
		}
		db.held = append(db.held, account)
		return "ok", nil
	case step.statement == "commits" && len(db.held) == 0:
		return "ok", nil
	case step.statement == "commits":
		for _, account := range slices.Compact(slices.Sorted(slices.Values(db.held))) {
			statements = append(statements, block("leave", account))
		}
		db.held = nil
		return db.run(conn, append(statements, "COMMIT")...)
	}
	return db.run(conn, db.translate(step.statement))
}

// translate rewrites a statement of a script in the database's dialect.
func (db *twin) translate(statement string) string {
	if db.dialect == sqlfence.MySQL {
		return strings.NewReplacer("SERIAL", "INT AUTO_INCREMENT", "FOR SHARE", "LOCK IN SHARE MODE",
			"ON CONFLICT (id) DO UPDATE SET", "ON DUPLICATE KEY UPDATE").Replace(statement)
	}

	if rest, ok := strings.CutPrefix(statement, "INSERT IGNORE"); ok {
		return "INSERT" + rest + " ON CONFLICT DO NOTHING"
	}
	if db.dialect == sqlfence.SQLite {
		return strings.NewReplacer("SERIAL", "INTEGER", " FOR SHARE", "", " FOR UPDATE", "").Replace(statement)
	}
	if rest, ok := strings.CutPrefix(statement, "REPLACE"); ok {
		return "INSERT" + rest + " ON CONFLICT (id) DO UPDATE SET note = excluded.note"
	}
	return statement
}

var changesRows = regexp.MustCompile(`^(INSERT|REPLACE|UPDATE|DELETE) `)

// run runs statements until one fails, and describes the result of the last.
func (db *twin) run(conn *sql.Conn, statements ...string) (outcome string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	for _, statement := range statements {
		if strings.HasPrefix(statement, "SELECT") {
			if outcome, err = queryText(ctx, conn, statement); err != nil {
				return "", err
			}
			continue
		}

		result, err := conn.ExecContext(ctx, statement)
		if err != nil {
			return "", err
		}
		outcome = "ok"
		if changesRows.MatchString(statement) {
			changed, _ := result.RowsAffected()
			id, _ := result.LastInsertId() // PostgreSQL has none
			outcome = fmt.Sprintf("%d changed, last ID %d", changed, id)
		}
	}
	return outcome, nil
}

func (db *twin) must(t *testing.T, conn *sql.Conn, statements ...string) string {
	t.Helper()
	return require.Must(db.run(conn, statements...))(t)
}

// queryText returns the rows of a query, with spaces between the columns and semicolons between the rows.
func queryText(ctx context.Context, conn *sql.Conn, query string) (string, error) {
	rows, err := conn.QueryContext(ctx, query)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil {
		return "", err
	}

	var lines []string
	for rows.Next() {
		values := make([]any, len(columns))
		for i := range values {
			values[i] = new(sql.NullString)
		}
		if err := rows.Scan(values...); err != nil {
			return "", err
		}

		texts := make([]string, len(columns))
		for i, value := range values {
			texts[i] = "NULL"
			if value := value.(*sql.NullString); value.Valid {
				texts[i] = value.String
			}
		}
		lines = append(lines, strings.Join(texts, " "))
	}
	if len(lines) == 0 {
		return "no rows", rows.Err()
	}
	return strings.Join(lines, "; "), rows.Err()
}
