//go:build long

package sqlfence_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// lockOf42 is how a refusal names the lock of account 42. SQLite can only give the pattern.
func (b *bank) lockOf42() string {
	if b.dialect == sqlfence.SQLite {
		return "needs the lock accounts/<id>"
	}
	return "needs the lock " + guard
}

func TestProtectOnlySomeColumns(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.exec(b, "ALTER TABLE accounts ADD note VARCHAR(255)")
		b.protect(balances())
		b.wantAdmitted(b.unfenced("UPDATE accounts SET note = 'a'", "UPDATE accounts SET id = 42, balance = 100, note = 'b' WHERE id = 42"))
		for _, statement := range []string{
			debit, "UPDATE accounts SET balance = NULL", "UPDATE accounts SET id = 44 WHERE id = 42",
			"DELETE FROM accounts WHERE id = 42", "INSERT INTO accounts (id) VALUES (44)",
		} {
			b.wantRefused(statement, b.unfenced(statement))
		}
		wantRefusal(b, b.unfenced(debit), b.lockOf42())
		b.wantAdmitted(b.do(33, debit))

		b.protect(sqlfence.Protection{Table: "accounts", Guard: otherGuard, Only: []string{"note"}})
		b.wantAdmitted(b.unfenced(debit))
		wantRefusal(b, b.unfenced("UPDATE accounts SET note = 'c'"), "needs the lock "+otherGuard)
	})
}

// Each column is first set to its current value, and then to a different value that a careless comparison would treat as equal.
func TestProtectSeesEveryRealChange(t *testing.T) {
	type change struct{ kind, from, to string }
	common := []change{
		{"INT", "NULL", "0"}, {"INT", "0", "NULL"}, {"VARCHAR(9)", "NULL", "''"},
		{"VARCHAR(9)", "'a'", "'A'"}, {"VARCHAR(9)", "'a'", "'a '"}, {"VARCHAR(9)", "'e'", "'é'"},
		{"JSON", `'{"a": "x"}'`, `'{"a": "X"}'`}, {"JSON", "NULL", "'null'"},
	}
	own := map[sqlfence.Dialect][]change{
		sqlfence.PostgreSQL: {
			{"NUMERIC", "1.0", "1.00"}, {"FLOAT8", "1", "1.0000000000000002"}, {"INTERVAL", "'1 day'", "'24 hours'"},
			{"JSON", `'"\u0000"'`, `'"\u0001"'`}, {"JSONB", "NULL", "'null'"}, {"BOX", "'(0,0),(1,2)'", "'(0,0),(2,1)'"},
			{"TEXT", "repeat('a', 1000000)", "repeat('a', 999999) || 'b'"},
		},
		sqlfence.MySQL:  {{"FLOAT", "1", "1.0000001"}, {"BLOB", "x'ff'", "x'fe'"}, {"BIT(8)", "1", "2"}},
		sqlfence.SQLite: {{"TEXT COLLATE NOCASE", "'a'", "'A'"}, {"BLOB", "1", "1.0"}, {"BLOB", "'a'", "x'61'"}},
	}

	eachBank(t, func(b *bank) {
		changes := append(own[b.dialect], common...)
		p := sqlfence.Protection{Table: "things", Guard: guard}
		var columns, values []string
		for i, c := range changes {
			p.Only = append(p.Only, fmt.Sprint("c", i))
			columns = append(columns, p.Only[i]+" "+c.kind)
			values = append(values, c.from)
		}
		b.exec(b, "CREATE TABLE things ("+strings.Join(columns, ", ")+")", "INSERT INTO things VALUES ("+strings.Join(values, ", ")+")")
		b.protect(p)

		for i, c := range changes {
			b.Run(c.kind, func(t *testing.T) {
				if err := b.unfenced("UPDATE things SET " + p.Only[i] + " = " + c.from); err != nil {
					t.Errorf("%s again: got %v, want it admitted", c.from, err)
				}
				wantRefusal(t, b.unfenced("UPDATE things SET "+p.Only[i]+" = "+c.to), guard)
			})
		}
	})
}

func TestLockIsNamedAfterTheTextOfTheColumn(t *testing.T) {
	const uuid = "0b9f1c1e-7c1d-4a55-9d0e-5f3a2b1c4d6e"
	eachBank(t, func(b *bank) {
		values := map[string]string{"BIGINT": "-9007199254740993", "DATE": "2031-02-03", "VARCHAR(40)": "Zoë O", "CHAR(36)": uuid}
		switch b.dialect {
		case sqlfence.PostgreSQL:
			values["UUID"] = uuid
		case sqlfence.MySQL:
			values["VARCHAR(40) CHARACTER SET latin1"] = "Zoë O"
		}

		token := fencing.Token(33)
		for kind, value := range values {
			token++ // a new table retires the holders of the last
			b.exec(b, "CREATE TABLE things (name "+kind+")")
			b.protect(sqlfence.Protection{Table: "things", Guard: "вещи/", Column: "name"})
			lock := "вещи/" + value
			ctx := fencing.NewContext(b.Context(), fencing.Sequencer{Lock: lock, Token: token})
			b.wantAdmitted(b.fence.Do(ctx, b, lock, execAll("INSERT INTO things VALUES ('"+value+"')")))
			b.exec(b, "DROP TABLE things")
		}
	})
}

func TestInsertIsFreeUnderThePrimaryKey(t *testing.T) {
	const (
		upsert  = "INSERT INTO accounts VALUES (42, 0) ON CONFLICT (id) DO UPDATE SET balance = 0"
		replace = "REPLACE INTO accounts VALUES (42, 0)"
	)
	overwrites := map[sqlfence.Dialect][]string{
		sqlfence.PostgreSQL: {upsert},
		sqlfence.MySQL:      {"INSERT INTO accounts VALUES (42, 0) ON DUPLICATE KEY UPDATE balance = 0", replace},
		sqlfence.SQLite:     {upsert, replace},
	}
	eachBank(t, func(b *bank) {
		b.exec(b, "DROP TABLE accounts", "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT)")
		b.protect(balances())
		b.wantAdmitted(b.unfenced("INSERT INTO accounts VALUES (42, 100), (43, 100)"))
		for _, statement := range overwrites[b.dialect] {
			b.wantRefused(statement, b.unfenced(statement))
		}

		// Where several rows share a lock, the insert is the write that needs it.
		for i, key := range []string{"id", "account, id", "id, account"} {
			b.exec(b, "CREATE TABLE bookings (id INT, account INT, PRIMARY KEY ("+key+"))")
			b.protect(sqlfence.Protection{Table: "bookings", Guard: "accounts/", Column: "account"})
			wantRefusal(b, b.unfenced("INSERT INTO bookings VALUES (1, 42)"), "needs the lock accounts/")
			b.wantAdmitted(b.do(fencing.Token(33+i), "INSERT INTO bookings VALUES (1, 42)"))
			b.exec(b, "DROP TABLE bookings")
		}
	})
}

// SQLite cannot change a column's type.
func TestProtectionSurvivesAChangeOfType(t *testing.T) {
	for dialect, alter := range map[sqlfence.Dialect]string{
		sqlfence.PostgreSQL: "ALTER TABLE accounts ALTER id TYPE BIGINT, ALTER balance TYPE BIGINT",
		sqlfence.MySQL:      "ALTER TABLE accounts MODIFY id BIGINT NOT NULL, MODIFY balance BIGINT",
	} {
		b := newBank(t, dialect)
		b.SetMaxOpenConns(1) // the session has run the trigger before
		b.protect(balances())
		b.wantRefused("before", b.unfenced(debit))

		b.exec(t, alter)
		wantRefusal(t, b.unfenced(debit), b.lockOf42())
		b.wantAdmitted(b.do(33, debit))
	}
}

// The database refuses either the change to the table or the write that follows it.
// PostgreSQL would mistake the missing column "count" for a call of the function, whose result never changes.
func TestNoChangeOfAColumnEndsTheProtection(t *testing.T) {
	eachBank(t, func(b *bank) {
		for _, c := range []struct{ alter, write string }{
			{"RENAME COLUMN count TO amount", "amount = 2"},
			{"RENAME COLUMN id TO number", "count = 2"},
			{"DROP COLUMN price", "count = 2"},
			{"DROP COLUMN price CASCADE", "count = 2"},
			{"RENAME TO stock", "count = 2"},
		} {
			b.exec(b, "CREATE TABLE things (id INT, count INT, price INT)", "INSERT INTO things VALUES (42, 1, 1)")
			b.protect(sqlfence.Protection{Table: "things", Guard: "accounts/", Column: "id", Only: []string{"count", "price"}})

			table := "things"
			_, err := b.Exec("ALTER TABLE things " + c.alter)
			if err != nil && !strings.HasPrefix(c.alter, "DROP") {
				b.Fatalf("%s: %v", c.alter, err)
			}
			if c.alter == "RENAME TO stock" {
				table = "stock"
			}
			if b.unfenced("UPDATE "+table+" SET "+c.write) == nil {
				b.Errorf("after %s: a write without the lock was admitted", c.alter)
			}
			b.exec(b, "DROP TABLE "+table)
		}

		b.protect(balances())
		b.exec(b, "ALTER TABLE accounts RENAME COLUMN balance TO cents")
		b.protect(sqlfence.Protection{Table: "accounts", Guard: "accounts/", Column: "id", Only: []string{"cents"}})
		wantRefusal(b, b.unfenced("UPDATE accounts SET cents = 0 WHERE id = 42"), b.lockOf42())
		b.wantAdmitted(b.do(33, "UPDATE accounts SET cents = 0 WHERE id = 42"))
	})
}

func TestWritersOfOtherColumnsNeedNoRightsOnTheFence(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		b := &bank{t, db, db.fence(t, sqlfence.Config{})}
		db.exec(t, "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT, note VARCHAR(255))")
		b.protect(balances())

		clerk := &bank{T: t}
		if db.dialect == sqlfence.PostgreSQL {
			clerk.database = db.createRole(t, "clerk", "")
			db.exec(t, "GRANT SELECT, INSERT, UPDATE ON accounts TO clerk")
		} else {
			clerk.database = db.createUser(t, "clerk", "USAGE")
			db.asRoot(t).exec(t, "GRANT SELECT, INSERT, UPDATE ON accounts TO "+clerk.login(t).User)
		}

		clerk.wantAdmitted(clerk.unfenced("INSERT INTO accounts VALUES (42, 100, '')", "UPDATE accounts SET balance = 100, note = 'a'"))
		wantRefusal(t, clerk.unfenced(debit), b.lockOf42())
	})
}

// Trigger names that would be too long are shortened, and must still differ between tables.
func TestProtectTablesWithLongNames(t *testing.T) {
	eachBank(t, func(b *bank) {
		tables := []string{strings.Repeat("t", 62) + "a", strings.Repeat("t", 62) + "b"}
		for _, table := range tables {
			b.exec(b, "CREATE TABLE "+table+" (id INT)")
			b.protect(sqlfence.Protection{Table: table, Guard: guard})
		}

		b.wantAdmitted(b.fence.Unprotect(b.Context(), b, tables[1]))
		wantRefusal(b, b.unfenced("INSERT INTO "+tables[0]+" VALUES (1)"), guard)
		b.wantAdmitted(b.unfenced("INSERT INTO " + tables[1] + " VALUES (1)"))
	})
}

func TestUpdateComputesNoVirtualColumn(t *testing.T) {
	b := newKeyedBank(t, keyedAccounts, "INSERT INTO accounts (id, balance) VALUES (42, 0)")
	if b.database.value(t, "SHOW server_version_num") < "180000" {
		t.Skip("PostgreSQL has virtual columns since version 18")
	}
	b.exec(t, "ALTER TABLE accounts ADD share INT GENERATED ALWAYS AS (100 / balance) VIRTUAL")
	b.wantAdmitted(b.unfenced("UPDATE accounts SET note = 'free'"))
	wantRefusal(t, b.unfenced(debit), "needs the lock")
}

// A virtual column is either refused or protected. PostgreSQL has them since version 18, which "make test-release" uses.
func TestProtectGeneratedColumns(t *testing.T) {
	protections := []sqlfence.Protection{
		{Table: "things", Guard: guard, Only: []string{"total"}},
		{Table: "things", Guard: "things/", Column: "total", Only: []string{"note"}},
	}
	eachBank(t, func(b *bank) {
		kinds := []string{"STORED", "VIRTUAL"}
		if b.dialect == sqlfence.PostgreSQL && b.database.value(b, "SHOW server_version_num") < "180000" {
			kinds = kinds[:1]
		}

		for _, kind := range kinds {
			b.exec(b, "CREATE TABLE things (price INT, note INT, total INT GENERATED ALWAYS AS (2 * price) "+kind+")",
				"INSERT INTO things (price) VALUES (1)")
			for _, p := range protections {
				err := b.fence.Protect(b.Context(), b, p)
				if b.dialect == sqlfence.PostgreSQL && kind == "VIRTUAL" {
					wantError(b, err, "Make it STORED")
					continue
				}
				b.wantAdmitted(err)
				b.wantAdmitted(b.unfenced("UPDATE things SET price = 1"))
				wantRefusal(b, b.unfenced("UPDATE things SET price = 2"), "needs the lock")
			}
			b.exec(b, "DROP TABLE things")
		}
	})
}
