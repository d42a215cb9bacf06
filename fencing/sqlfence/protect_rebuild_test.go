package sqlfence_test

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

// rebuild replaces the table of accounts with a copy, as migration tools do.
func (b *bank) rebuild() {
	b.Helper()
	b.exec(b, "CREATE TABLE new_accounts (id INT NOT NULL UNIQUE, balance INT)", "INSERT INTO new_accounts SELECT * FROM accounts",
		"DROP TABLE accounts", "ALTER TABLE new_accounts RENAME TO accounts")
}

func TestRebuiltTableStopsItsHolders(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.wantAdmitted(b.do(33, debit))
		for _, token := range []fencing.Token{33, 35} {
			b.rebuild()
			err := b.do(token, debit)
			wantCode(b, "after a rebuild", err, "FL007")
			if err == nil || !strings.Contains(err.Error(), "accounts") || !strings.Contains(err.Error(), "--protect") {
				b.Errorf("got %v, want the table and what to run", err)
			}

			unrelated := fencing.NewContext(b.Context(), fencing.Sequencer{Lock: "orders/42", Token: token})
			b.wantAdmitted(b.fence.Do(unrelated, b, "orders/42", execAll()))

			b.protect(accounts())
			b.wantAdmitted(b.do(token+1, debit))
		}
		b.wantAccount("70")
	})
}

func TestRebuiltTableStopsTheHolderOfItsOnlyLock(t *testing.T) {
	eachBank(t, func(b *bank) {
		b.protect(sqlfence.Protection{Table: "accounts", Guard: "accounts/4"})
		b.rebuild()
		b.wantAdmitted(b.do(33))

		b.protect(sqlfence.Protection{Table: "accounts", Guard: guard})
		b.rebuild()
		wantCode(b, "after a rebuild", b.do(33), "FL007")
	})
}

func TestTableThatWasGivenUpStopsNobody(t *testing.T) {
	for name, giveUp := range map[string]func(b *bank){
		"dropped": func(b *bank) { b.exec(b, "DROP TABLE accounts") },
		"renamed": func(b *bank) { b.exec(b, "ALTER TABLE accounts RENAME TO ledger") },
		"renamed, with a view in its place": func(b *bank) {
			b.exec(b, "ALTER TABLE accounts RENAME TO ledger", "CREATE VIEW accounts AS SELECT * FROM ledger")
		},
		"unprotected before a rebuild": func(b *bank) {
			require.NoError(b, b.fence.Unprotect(b.Context(), b, "accounts"))
			b.rebuild()
		},
		"unprotected after a rebuild": func(b *bank) {
			b.rebuild()
			require.NoError(b, b.fence.Unprotect(b.Context(), b, "accounts"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachBank(t, func(b *bank) {
				giveUp(b)
				b.wantAdmitted(b.do(33))
			})
		})
	}
}
