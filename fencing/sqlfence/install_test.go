package sqlfence_test

import (
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// createRole creates a role in PostgreSQL, and connects as that role. Roles belong to the server, so each test needs its own names.
func (db *database) createRole(t *testing.T, name, options string) *database {
	t.Helper()
	db.exec(t, "CREATE ROLE "+name+" LOGIN "+options)
	t.Cleanup(func() { db.exec(t, "DROP OWNED BY "+name+" CASCADE", "DROP ROLE "+name) })
	return connect(t, db.dialect, strings.Replace(db.dsn, "postgres@", name+"@", 1))
}

func newFence(t testing.TB, cfg sqlfence.Config) *sqlfence.Fence {
	t.Helper()
	f, err := sqlfence.New(cfg)
	require.NoError(t, err)
	return f
}

// wantMessage checks that err says something, such as what to run.
func wantMessage(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

// Two migrations run the schema at once, each in a transaction.
func TestOverlappingInstallations(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	statements, err := newFence(t, sqlfence.Config{Dialect: db.dialect}).InstallSQL()
	require.NoError(t, err)

	first := db.begin(t, sql.LevelDefault)
	second := db.begin(t, sql.LevelDefault)
	done := make(chan error, 1)
	require.NoError(t, execAll(statements...)(first))
	go func() { done <- execAll(statements...)(second) }()
	db.awaitWaiter(t)
	require.NoError(t, first.Commit())
	require.NoError(t, <-done)
}

// A program installs the fence whenever it starts, while its other replicas work.
func TestInstallDoesNotWaitForHolders(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		working := db.stall(t, f, 33)
		require.NoError(t, f.Install(asBoundedHolder(t, 1), db))

		statements, err := f.InstallSQL()
		require.NoError(t, err)
		err = execAll(statements...)(db.begin(t, sql.LevelDefault)) // as a migration does
		if db.dialect != sqlfence.MySQL || !servers.WantMySQL() {
			require.NoError(t, err)
		} else if err == nil || !strings.Contains(err.Error(), "Lock wait timeout") { // in MySQL, a script cannot skip a trigger
			t.Errorf("the migration: got %v, want it to give up waiting", err)
		}

		require.NoError(t, working.Commit())
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))
	})
}

func TestInstallUpgrades(t *testing.T) {
	admitAll := map[sqlfence.Dialect][]string{
		sqlfence.PostgreSQL: {"CREATE OR REPLACE FUNCTION fencelock.advance(lock_name text, lock_token bigint, receipts text DEFAULT '') " +
			"RETURNS text LANGUAGE sql RETURN ''"},
		sqlfence.MySQL: {"DROP PROCEDURE fencelock_pass",
			"CREATE PROCEDURE fencelock_pass(a TEXT, b BIGINT, c BLOB, d BOOLEAN) SELECT ''"},
		sqlfence.SQLite: {"DROP TRIGGER fencelock_pass",
			"CREATE TRIGGER fencelock_pass INSTEAD OF INSERT ON fencelock_pass BEGIN SELECT 1; END"},
	}

	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		require.NoError(t, f.Do(asHolder(t, 34), db, guard, execAll()))

		db.exec(t, admitAll[db.dialect]...)
		require.NoError(t, f.Install(t.Context(), db))
		if err := f.Do(asHolder(t, 33), db, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
			t.Errorf("got %v, want ErrStale", err)
		}

		db.exec(t, "UPDATE "+db.table("installation")+" SET version = version + 1")
		wantCode(t, "over a newer version", f.Install(t.Context(), db), "FL007")
		// A shell may go on after that error, and replace the newer code.
		wantCode(t, "older code on newer tables", f.Do(asHolder(t, 34), db, guard, execAll()), "FL007")
	})
}

func TestFenceThatCannotSeeItsRows(t *testing.T) {
	eachDialect(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		db.exec(t, "DELETE FROM "+db.table("installation"))
		wantCode(t, "without its row", f.Do(asHolder(t, 33), db, guard, execAll()), "FL007")
	})

	// Hosted databases advise turning on row-level security for every table.
	t.Run("row-level security", func(t *testing.T) {
		db := open(t, sqlfence.PostgreSQL)
		f := db.fence(t, sqlfence.Config{})
		app := db.createRole(t, "filtered", "")
		require.NoError(t, errors.Join(f.Install(t.Context(), db, sqlfence.Grant{Role: "filtered"}), f.Prune(t.Context(), db, "", 34)))
		db.exec(t, "ALTER TABLE fencelock.floor ENABLE ROW LEVEL SECURITY")
		if err := f.Do(asHolder(t, 33), app, guard, execAll()); err == nil {
			t.Error("a token below the hidden floor has passed")
		}
	})
}

// The database gives a role all privileges on everything new, as hosted ones do for anonymous requests.
func TestOnlyNamedRolesGetRights(t *testing.T) {
	for _, schema := range []string{"fencelock", "public"} {
		t.Run(schema, func(t *testing.T) {
			db := open(t, sqlfence.PostgreSQL)
			anonymous, app := db.createRole(t, "anonymous", ""), db.createRole(t, "named", "")
			for _, kind := range []string{"SCHEMAS", "TABLES", "FUNCTIONS"} {
				db.exec(t, "ALTER DEFAULT PRIVILEGES GRANT ALL ON "+kind+" TO anonymous")
			}

			f := newFence(t, sqlfence.Config{Dialect: db.dialect, Schema: schema})
			require.NoError(t, f.Install(t.Context(), db, sqlfence.Grant{Role: "named"}))
			require.NoError(t, f.Install(t.Context(), db)) // an upgrade keeps the roles

			require.NoError(t, f.Do(asHolder(t, 33), app, guard, execAll()))
			if err := f.Prune(t.Context(), app, "", 1); err == nil {
				t.Error("a holder has pruned")
			}
			if err := f.Do(asHolder(t, 99), anonymous, guard, execAll()); err == nil || !strings.Contains(err.Error(), "--grant") {
				t.Errorf("a role that was not named: got %v, want a refusal that names --grant", err)
			}

			rights := db.value(t, `
				SELECT string_agg(name, ', ') FROM (
					SELECT relname::text FROM pg_class WHERE relkind = 'r' AND oid::regclass::text LIKE 'fencelock%'
						AND has_table_privilege('anonymous', oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER')
					UNION SELECT proname FROM pg_proc WHERE pronamespace = '`+schema+`'::regnamespace
						AND proname !~ '(is_key|is_hidden|free_columns)$'
						AND has_function_privilege('anonymous', oid, 'EXECUTE')
					UNION SELECT nspname FROM pg_namespace WHERE nspname = 'fencelock'
						AND has_schema_privilege('anonymous', oid, 'USAGE, CREATE')
					UNION SELECT '') AS rights (name)`)
			if rights != "" {
				t.Errorf("the anonymous role has rights on %s", rights)
			}
		})
	}
}

// Roles gain privileges on the fence after its installation, as with GRANT ON ALL TABLES or a dump that is restored without privileges.
func TestLaterGrantsAdmitNobody(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	anonymous, app := db.createRole(t, "anybody", ""), db.createRole(t, "application", "")
	f := db.fence(t, sqlfence.Config{})
	require.NoError(t, f.Install(t.Context(), db, sqlfence.Grant{Role: "application"}))
	require.NoError(t, f.Do(asHolder(t, 33), app, guard, execAll()))
	for _, objects := range []string{"SCHEMA", "ALL TABLES IN SCHEMA", "ALL FUNCTIONS IN SCHEMA"} {
		db.exec(t, "GRANT ALL ON "+objects+" fencelock TO anybody, application")
	}

	wantCode(t, "a role that was not named", f.Do(asHolder(t, 99), anonymous, guard, execAll()), "FL007")
	for _, write := range []string{
		"INSERT INTO fencelock.floor VALUES ('', 99)", "INSERT INTO fencelock.holder VALUES ('anybody')", "SELECT fencelock.prune('', 99)",
		"DELETE FROM fencelock.fence", "TRUNCATE fencelock.fence", "UPDATE fencelock.installation SET version = 2",
	} {
		for name, role := range map[string]*database{"a stranger": anonymous, "a holder": app} {
			if _, err := role.Exec(write); err == nil {
				t.Errorf("%s has run %s", name, write)
			}
		}
	}

	require.NoError(t, f.Install(t.Context(), db))
	if f.Do(asHolder(t, 99), anonymous, guard, execAll()) == nil {
		t.Error("installing again has made a holder of the stranger")
	}
	require.NoError(t, newFence(t, sqlfence.Config{Dialect: db.dialect, Isolation: sql.LevelSerializable}).Do(
		fencing.NewContext(t.Context(), fencing.Sequencer{Lock: otherGuard, Token: 34}), app, otherGuard, execAll()))

	db.exec(t, "REVOKE EXECUTE ON FUNCTION fencelock.advance FROM application")
	require.NoError(t, f.Install(t.Context(), db))
	if f.Do(asHolder(t, 99), app, guard, execAll()) == nil {
		t.Error("a role that was removed has passed")
	}
}

// A program calls Install whenever it starts, even if somebody else has installed the fence for it.
func TestInstallAsAHolder(t *testing.T) {
	eachServer(t, func(t *testing.T, db *database) {
		f := db.fence(t, sqlfence.Config{})
		app := db.asOrdinaryUser(t)
		require.NoError(t, f.Install(t.Context(), app))
		wantFailure := func(what string, err error) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), "owner") {
				t.Errorf("%s: got %v, want an error that refers to the owner", what, err)
			}
		}

		if db.dialect == sqlfence.PostgreSQL {
			require.NoError(t, f.Install(t.Context(), app, sqlfence.Grant{Role: "ordinary"}))
			outsider := db.createRole(t, "outsider", "")
			wantFailure("naming another role", f.Install(t.Context(), app, sqlfence.Grant{Role: "outsider"}))
			wantFailure("a role that was not named", f.Install(t.Context(), outsider))
		}

		db.exec(t, "UPDATE "+db.table("installation")+" SET version = version + 1")
		wantMessage(t, f.Install(t.Context(), app), "upgrade this program")
		db.exec(t, "UPDATE "+db.table("installation")+" SET version = 1")
		wantMessage(t, f.Install(t.Context(), app), "owner has to upgrade it")
	})
}

func TestImitationDoesNotBlockAnUpgrade(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	f := db.fence(t, sqlfence.Config{})
	imitator := db.createRole(t, "imitator", "")
	db.exec(t, "CREATE SCHEMA AUTHORIZATION imitator")
	mark := db.value(t, "SELECT obj_description('fencelock.installation'::regclass)")
	imitator.exec(t, "CREATE TABLE installation ()", "COMMENT ON TABLE installation IS '"+mark+"'")
	require.NoError(t, f.Install(t.Context(), db))

	err := newFence(t, sqlfence.Config{Dialect: db.dialect, Schema: "public"}).Install(t.Context(), db)
	if err == nil || !strings.Contains(err.Error(), "--schema fencelock") {
		t.Errorf("a second fence: got %v, want the advice to use the real one", err)
	}
}

// Two services have a schema each, and may create no other.
func TestOneFenceInEachDatabase(t *testing.T) {
	db := open(t, sqlfence.PostgreSQL)
	billing, shop := db.createRole(t, "billing", ""), db.createRole(t, "shop", "")
	db.exec(t, "CREATE SCHEMA AUTHORIZATION billing", "CREATE SCHEMA AUTHORIZATION shop", "ALTER TABLE records OWNER TO billing")
	in := func(schema string) *sqlfence.Fence {
		return newFence(t, sqlfence.Config{Dialect: db.dialect, Schema: schema})
	}

	if err := in("").Install(t.Context(), billing); err == nil || !strings.Contains(err.Error(), "--schema") {
		t.Errorf("got %v, want an error that names --schema", err)
	}

	f := in("billing")
	require.NoError(t, f.Install(t.Context(), billing, sqlfence.Grant{Role: "shop"}))
	wantCode(t, "a second fence", in("shop").Install(t.Context(), shop), "FL007")
	err := in("").Install(t.Context(), db)
	wantCode(t, "a second fence in the default schema", err, "FL007")
	if err != nil && strings.Contains(err.Error(), "--schema") {
		t.Errorf("got %v, want no advice to run the code of an ordinary role", err)
	}

	require.NoError(t, f.Protect(t.Context(), billing, sqlfence.Protection{Table: "records", Guard: guard}))
	require.NoError(t, f.Do(asHolder(t, 34), billing, guard, insert(db, "billing")))
	if err := f.Do(asHolder(t, 33), shop, guard, execAll()); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
	_, err = shop.Exec(`SELECT billing.fencelock_advance('a', 1)`)
	wantCode(t, "in autocommit mode", err, "FL003")
}
