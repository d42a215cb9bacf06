package sqlfence_test

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	findAccount = "SELECT balance FROM accounts WHERE id = 42"
	openAccount = "INSERT INTO accounts (id, balance) VALUES (42, 100)"
)

// eachEmptyBank runs a test on a table without rows, whose locks are named after its primary key.
func eachEmptyBank(t *testing.T, test func(b *bank)) {
	eachDialect(t, func(t *testing.T, db *database) {
		key := map[sqlfence.Dialect]string{
			sqlfence.PostgreSQL: "SERIAL PRIMARY KEY",
			sqlfence.MySQL:      "INT AUTO_INCREMENT PRIMARY KEY",
			sqlfence.SQLite:     "INTEGER PRIMARY KEY",
		}[db.dialect]
		db.exec(t, "CREATE TABLE accounts (id "+key+", balance INT)")

		b := &bank{t, db, db.fence(t, sqlfence.Config{})}
		b.protect(balances())
		test(b)
	})
}

// saveTen returns an upsert that gives account 42 a balance of 10.
func (b *bank) saveTen() string {
	if b.dialect == sqlfence.MySQL {
		return "INSERT INTO accounts (id, balance) VALUES (42, 10) ON DUPLICATE KEY UPDATE balance = 10"
	}
	return "INSERT INTO accounts (id, balance) VALUES (42, 10) ON CONFLICT (id) DO UPDATE SET balance = 10"
}

func (b *bank) wantAccount(balance string) {
	b.Helper()
	if got := b.database.value(b, findAccount); got != balance {
		b.Errorf("got the balance %q, want %q", got, balance)
	}
}

func (b *bank) wantRetired(err error) {
	b.Helper()
	if !errors.Is(err, fencing.ErrStale) {
		b.Errorf("the holder's upsert: got %v, want %v", err, fencing.ErrStale)
	}
}

func TestUnlockedInsertRetiresTheHolder(t *testing.T) {
	eachEmptyBank(t, func(b *bank) {
		b.wantAdmitted(b.do(33, findAccount))
		b.wantAdmitted(b.unfenced(openAccount))
		for range 2 {
			b.wantRetired(b.do(33, b.saveTen()))
		}
		b.wantRetired(b.do(32, b.saveTen()))
		b.wantAccount("100")

		b.wantAdmitted(b.do(34, debit))
		b.wantAdmitted(b.do(34, debit))
		b.wantAccount("80")
	})
}

// The holder's next transaction may run in another process, which has no receipts.
func TestRetiredTokenIsRefusedWithoutReceipts(t *testing.T) {
	eachEmptyBank(t, func(b *bank) {
		b.wantAdmitted(b.do(33, findAccount))
		b.wantAdmitted(b.unfenced(openAccount))
		wantCode(b, "a pass", b.unfenced(b.call("enter", "'"+guard+"', 33")), "FL006")
	})
}

// The insert comes between the holder's rollback and its next pass, so the fence does not show the holder's token.
func TestUnlockedInsertSpoilsARolledBackRead(t *testing.T) {
	for name, earlier := range map[string]fencing.Token{"no fence row": 0, "an earlier holder": 32} {
		t.Run(name, func(t *testing.T) {
			eachEmptyBank(t, func(b *bank) {
				if earlier != 0 {
					b.wantAdmitted(b.do(earlier))
				}

				tx := b.begin(b, sql.LevelDefault)
				require.NoError(b, b.fence.Advance(asHolder(b, 33), tx, guard))
				require.NoError(b, errors.Join(execAll(findAccount)(tx), tx.Rollback()))

				b.wantAdmitted(b.unfenced(openAccount))
				b.wantRetired(b.do(33, b.saveTen()))
				b.wantAccount("100")
			})
		})
	}
}

func TestInsertsThatHarmNobody(t *testing.T) {
	eachEmptyBank(t, func(b *bank) {
		b.wantAdmitted(b.do(32, findAccount))

		// The next holder creates its own row before its first transaction.
		b.wantAdmitted(b.unfenced(openAccount))
		b.wantAdmitted(b.do(33, debit))

		addsNoRow := openAccount + " ON CONFLICT DO NOTHING"
		if b.dialect == sqlfence.MySQL {
			addsNoRow = "INSERT IGNORE INTO accounts VALUES (42, 100)"
		}
		b.wantAdmitted(b.unfenced(addsNoRow))
		b.wantAdmitted(b.unfenced("INSERT INTO accounts (balance) VALUES (1), (2)"))
		b.wantAdmitted(b.do(33, debit))
		b.wantAccount("80")

		// The holder inserts its row inside a transaction, and a row of another lock too.
		b.wantAdmitted(b.do(33, "DELETE FROM accounts WHERE id = 42", openAccount, "INSERT INTO accounts VALUES (77, 0)"))
		b.wantAdmitted(b.do(33, debit))
		b.wantAccount("90")

		if got := b.database.value(b, "SELECT COUNT(*) FROM "+b.table("fence")); got != "1" {
			b.Errorf("the table of fences has %s rows, want 1", got)
		}
	})
}

func TestFreeInsertsRetireNobody(t *testing.T) {
	eachEmptyBank(t, func(b *bank) {
		free := balances()
		free.FreeInserts = true
		b.protect(free)
		b.wantAdmitted(b.do(33, findAccount))
		b.wantAdmitted(b.unfenced(openAccount))
		b.wantAdmitted(b.do(33, b.saveTen(), "DELETE FROM accounts WHERE id = 42"))

		b.protect(balances())
		b.wantAdmitted(b.do(33, findAccount))
		b.wantAdmitted(b.unfenced(openAccount))
		b.wantRetired(b.do(33, b.saveTen()))
	})
}

func TestCopyOfTheKeyMakesInsertsNeedTheLock(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT, lock_id int GENERATED ALWAYS AS (id) STORED)")
		b := &bank{t, db, db.fence(t, sqlfence.Config{})}
		p := balances()
		p.Column = "lock_id"
		b.protect(p)

		b.wantAdmitted(b.do(33, findAccount))
		wantRefusal(b, b.unfenced(openAccount), "needs the lock accounts/")
		b.wantAdmitted(b.do(33, b.saveTen()))
		b.wantAccount("10")
	})
}
