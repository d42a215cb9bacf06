//go:build long

package sqlfence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestBypassIsForRolesThatWereGivenIt(t *testing.T) {
	for _, schema := range []string{"fencelock", "public"} {
		t.Run(schema, func(t *testing.T) {
			db := open(t, sqlfence.PostgreSQL)
			f := newFence(t, sqlfence.Config{Dialect: db.dialect, Schema: schema})
			own := map[string]string{"fencelock": "fencelock.", "public": "fencelock_"}[schema]
			bypass := "SELECT " + own + "bypass()"
			role := func(name string) *bank { return &bank{t, db.createRole(t, name, ""), f} }
			owner, migrator, app, stranger := role("installer"), role("migrator"), role("holder"), role("stranger")

			db.exec(t, "GRANT CREATE ON DATABASE "+db.value(t, "SELECT current_database()")+" TO installer",
				"GRANT CREATE ON SCHEMA public TO installer, migrator")
			require.NoError(t, f.Install(t.Context(), owner,
				sqlfence.Grant{Role: "holder"}, sqlfence.Grant{Role: "migrator", Bypass: true}))
			require.NoError(t, f.Install(t.Context(), owner)) // an upgrade keeps the roles
			require.NoError(t, f.Install(t.Context(), app, sqlfence.Grant{Role: "migrator", Bypass: true}))
			wantError(t, f.Install(t.Context(), app, sqlfence.Grant{Role: "holder", Bypass: true}), "owner")

			migrator.exec(t, "CREATE TABLE accounts (id INT, balance INT)", "GRANT ALL ON accounts TO PUBLIC")
			migrator.protect(accounts())
			migrator.wantAdmitted(migrator.unfenced(bypass, "INSERT INTO accounts VALUES (42, 1), (43, 1)"))
			owner.wantAdmitted(owner.unfenced(bypass, "UPDATE accounts SET balance = 100"))

			// A dump that is restored without its privileges has a similar effect.
			for _, objects := range []string{"SCHEMA", "ALL TABLES IN SCHEMA", "ALL FUNCTIONS IN SCHEMA"} {
				db.exec(t, "GRANT ALL ON "+objects+" "+schema+" TO holder, stranger")
			}
			for _, b := range []*bank{app, stranger} {
				for _, attempt := range []string{
					bypass,
					"SELECT set_config('fencelock_call.bypass', 'on', true)",
					"UPDATE " + own + "installation SET bypass = pg_current_xact_id()",
					"INSERT INTO " + own + "installation VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET bypass = pg_current_xact_id()",
				} {
					if b.unfenced(attempt, debit) == nil {
						t.Errorf("a role that was not given the bypass has written after %s", attempt)
					}
				}
			}

			owner.exec(t, "REVOKE EXECUTE ON FUNCTION "+own+"bypass FROM migrator")
			require.NoError(t, f.Install(t.Context(), owner))
			wantError(t, app.unfenced(bypass), "permission denied")
			wantError(t, migrator.unfenced(bypass), "permission denied")
			migrator.wantAdmitted(migrator.do(33, debit))

			// A role that is a holder already can be given the bypass later, and keeps it when it is named without it.
			require.NoError(t, f.Install(t.Context(), owner, sqlfence.Grant{Role: "holder", Bypass: true}))
			require.NoError(t, f.Install(t.Context(), owner, sqlfence.Grant{Role: "holder"}))
			app.wantAdmitted(app.unfenced(bypass, debit))
		})
	}
}

// A holder reads in one transaction and writes in the next, which begins while a bypass is open.
func TestNoHolderOverwritesABypass(t *testing.T) {
	b := newBank(t, sqlfence.PostgreSQL)
	commits := func(b *bank, token fencing.Token) { b.wantAdmitted(b.do(token)) }
	rollsBack := func(b *bank, token fencing.Token) {
		tx := b.begin(b, sql.LevelDefault)
		require.NoError(b, errors.Join(b.fence.Advance(asHolder(b, token), tx, guard), tx.Rollback()))
	}
	reads := map[string]func(b *bank, token fencing.Token){
		"committed": commits,
		"committed without a receipt": func(b *bank, token fencing.Token) {
			b.wantAdmitted(b.unfenced(b.call("advance", fmt.Sprintf("'%s', %d", guard, token))))
		},
		"rolled back":              func(b *bank, token fencing.Token) { commits(b, token-1); rollsBack(b, token) },
		"rolled back with the row": rollsBack,
		"rolled back after a bypass": func(b *bank, token fencing.Token) {
			commits(b, token-1)
			b.wantAdmitted(b.unfenced(bypass, debit))
			rollsBack(b, token)
		},
	}

	var token fencing.Token
	for _, isolation := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		for name, read := range reads {
			t.Run(isolation.String()+"/"+name, func(t *testing.T) {
				b := &bank{t, b.database, newFence(t, sqlfence.Config{Dialect: b.dialect, Isolation: isolation})}
				token += 10
				b.exec(t, "DELETE FROM fencelock.fence")
				read(b, token)

				operator := b.begin(t, sql.LevelDefault)
				written := make(chan error, 1)
				require.NoError(t, execAll(bypass, repair)(operator))
				go func() { written <- b.do(token, "UPDATE accounts SET balance = 90 WHERE id = 42") }()
				b.awaitWaiter(t)
				require.NoError(t, operator.Commit())
				err := <-written
				if !errors.Is(err, fencing.ErrStale) || !strings.Contains(err.Error(), "bypass") || b.sum() != "700 of 2" {
					t.Errorf("got %v and %s, want ErrStale that names the bypass, and 700 of 2", err, b.sum())
				}
				b.wantAdmitted(b.do(token+1, debit))
			})
		}
	}
}
