package admin

import (
	"database/sql"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestSQLPrintsSchemaAndTriggers(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint)
	db, err := sql.Open("sqlite", ":memory:?_pragma=recursive_triggers(1)")
	require.NoError(t, err)
	defer db.Close()
	db.SetMaxOpenConns(1)

	printed := c.Run("sql", "sqlite", "--protect", "accounts", "--guard", "accounts/", "--column", "id",
		"--only", "balance,limit").Want(t, app.ExitOK).Stdout
	_, err = db.Exec(`CREATE TABLE accounts (id INT, balance INT, "limit" INT, note TEXT); INSERT INTO accounts (id) VALUES (43);` +
		printed + printed + `UPDATE accounts SET note = 'free'`)
	require.NoError(t, err)
	if _, err := db.Exec(`UPDATE accounts SET "limit" = 1`); err == nil {
		t.Error("a write without the fence was admitted")
	}
	_, err = db.Exec("BEGIN; INSERT INTO fencelock_pass VALUES ('accounts/43', 1, '', 1); DELETE FROM accounts; ROLLBACK")
	require.NoError(t, err)

	printed = c.Run("sql", "sqlite", "--protect", "accounts", "--guard", "accounts", "--free-deletes").Want(t, app.ExitOK).Stdout
	_, err = db.Exec(printed + "DELETE FROM accounts")
	require.NoError(t, err)

	var mysql script
	require.NoError(t, json.Unmarshal([]byte(c.Run("sql", "mysql", "-o", "json").Want(t, app.ExitOK).Stdout), &mysql))
	c.Run("sql", "mysql").Prints(t, "DELIMITER $$\n\n"+strings.Join(mysql.Statements, "$$\n\n")+"$$\n\nDELIMITER ;\n")

	c.Run("sql", "mysql", "--grant", "app").Want(t, app.ExitUsage, "PostgreSQL")
	c.Run("sql", "postgresql", "--grant", "a'b").Want(t, app.ExitUsage, "quote")
	c.Run("sql", "postgresql", "--grant", "PUBLIC").Want(t, app.ExitUsage, "anybody")
	c.Run("sql", "postgresql", "--schema", "a.b").Want(t, app.ExitUsage, "lowercase")
	c.Run("sql", "oracle").Want(t, app.ExitUsage, "postgresql")
	c.Run("sql", "sqlite", "--guard", "a").Want(t, app.ExitUsage, "--protect TABLE")
	c.Run("sql", "sqlite", "--free-deletes").Want(t, app.ExitUsage, "--protect TABLE")
	c.Run("sql", "sqlite", "--only", "a").Want(t, app.ExitUsage, "--protect TABLE")
	c.Run("sql", "sqlite", "--grant-bypass", "app").Want(t, app.ExitUsage, "PostgreSQL")
	c.Run("sql", "sqlite", "--protect", "a").Want(t, app.ExitUsage, "--guard")
}

func TestSQLFreesInsertsAndUnprotects(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint)
	db := require.Must(sql.Open("sqlite", ":memory:?_pragma=recursive_triggers(1)"))(t)
	defer db.Close()
	db.SetMaxOpenConns(1)

	const pass = "INSERT INTO fencelock_advance VALUES ('accounts/42', 7);"
	protect := c.Run("sql", "sqlite", "--protect", "accounts", "--guard", "accounts/", "--column", "id", "--free-inserts")
	require.Must(db.Exec("CREATE TABLE accounts (id INT PRIMARY KEY);" + protect.Want(t, app.ExitOK).Stdout))(t)
	require.Must(db.Exec(pass + "INSERT INTO accounts VALUES (42);" + pass))(t)
	if _, err := db.Exec("DELETE FROM accounts"); err == nil {
		t.Error("a delete without the fence was admitted")
	}

	unprotect := c.Run("sql", "sqlite", "--unprotect", "accounts").Want(t, app.ExitOK).Stdout
	require.Must(db.Exec(unprotect + "DELETE FROM accounts;" + pass))(t)

	c.Run("sql", "sqlite", "--unprotect", "a", "--protect", "a", "--guard", "a").Want(t, app.ExitUsage, "--unprotect")
	c.Run("sql", "sqlite", "--unprotect", "a", "--prune", "a/").Want(t, app.ExitUsage, "--unprotect")
	c.Run("sql", "sqlite", "--unprotect", "").Want(t, app.ExitUsage, "--unprotect")
}

// The shell with -bail stops at the first error, and closes the file.
func TestFailedScriptLeavesNothingInSQLite(t *testing.T) {
	printed := clitest.At(clitest.DeadEndpoint).Run("sql", "sqlite", "--protect", "misspelled", "--guard", "a").Want(t, app.ExitOK).Stdout
	db := require.Must(sql.Open("sqlite", filepath.Join(t.TempDir(), "data.db")))(t)
	defer db.Close()
	db.SetMaxIdleConns(0)
	if _, err := db.Exec(printed); err == nil {
		t.Fatal("a table that does not exist has been protected")
	}

	var objects int
	require.NoError(t, db.QueryRow("SELECT count(*) FROM sqlite_master").Scan(&objects))
	if objects != 0 {
		t.Errorf("the script has left %d objects, want none", objects)
	}
}

func TestSQLGrantsBypassOnlyWhereAsked(t *testing.T) {
	fence := require.Must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL}))(t)
	grants := []sqlfence.Grant{{Role: "app"}, {Role: "worker"}, {Role: "migrator", Bypass: true}}
	want := require.Must(fence.InstallSQL(grants...))(t)

	args := strings.Fields("sql postgresql --schema fencelock --grant app --grant-bypass migrator --grant worker -o json")
	var got script
	require.NoError(t, json.Unmarshal([]byte(clitest.At(clitest.DeadEndpoint).Run(args...).Want(t, app.ExitOK).Stdout), &got))
	if !slices.Equal(got.Statements, want) {
		t.Errorf("the printed statements differ from the installation with the grants %+v", grants)
	}
}

var update = flag.Bool("update", false, "write the SQL of the Java client")

// changelog is the format string for Liquibase's changelog. Its argument is the list of changes.
const changelog = `<?xml version="1.0" encoding="UTF-8"?>
<!-- Generated by TestSQLInTheJarIsCurrent. -->
<databaseChangeLog xmlns="http://www.liquibase.org/xml/ns/dbchangelog" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
  xsi:schemaLocation="http://www.liquibase.org/xml/ns/dbchangelog http://www.liquibase.org/xml/ns/dbchangelog/dbchangelog-latest.xsd">
  <changeSet id="install" author="fencelock" runOnChange="true">
%s  </changeSet>
</databaseChangeLog>
`

func TestSQLInTheJarIsCurrent(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint)
	const header = "-- Generated by TestSQLInTheJarIsCurrent from the output of fencelock sql. DO NOT EDIT.\n"
	const whole = `splitStatements="false" stripComments="false"`
	files := map[string]string{
		"postgresql/R__0_fencelock.sql": header + c.Run("sql", "postgresql", "--schema", "fencelock").Want(t, app.ExitOK).Stdout,
		"mysql/R__0_fencelock.sql":      header + c.Run("sql", "mysql").Want(t, app.ExitOK).Stdout,
		"postgresql/changelog.xml": fmt.Sprintf(changelog,
			`    <sqlFile path="R__0_fencelock.sql" relativeToChangelogFile="true" `+whole+"/>\n"),
	}

	// MySQL's drivers take one statement at a time, and Liquibase does not know DELIMITER.
	var mysql script
	require.NoError(t, json.Unmarshal([]byte(c.Run("sql", "mysql", "-o", "json").Want(t, app.ExitOK).Stdout), &mysql))
	var changes strings.Builder
	for _, statement := range mysql.Statements {
		fmt.Fprintf(&changes, "    <sql %s><![CDATA[\n%s\n]]></sql>\n", whole, statement)
	}
	files["mysql/changelog.xml"] = fmt.Sprintf(changelog, &changes)

	for name, want := range files {
		path := "../../../../client/java/fencelock/src/main/resources/fencelock/" + name
		if *update {
			require.NoError(t, os.WriteFile(path, []byte(want), 0o644))
		}
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		if string(got) != want {
			t.Errorf("the jar's %s differs from the output of \"fencelock sql\"; run this test with -update", name)
		}
	}
}

func TestSQLPrunesUpToTheOldestLiveToken(t *testing.T) {
	endpoints := clustertest.Start(t, 1).Endpoints()
	c, locks := clitest.At(endpoints...), clitest.NewClient(t, endpoints)
	older, newer := clitest.Lock(t, locks, "z/1"), clitest.Lock(t, locks, "a")

	c.Run("sql", "postgresql", "--prune", "").Prints(t, fmt.Sprintf("SELECT fencelock.prune('', %v);\n", older.Token()))
	c.Run("sql", "postgresql", "--prune", "z/", "--schema", "app").
		Prints(t, fmt.Sprintf("SELECT \"app\".fencelock_prune('z/', %v);\n", older.Token()))
	c.Run("sql", "postgresql", "--prune", "of-another-cluster/").Want(t, app.ExitFailure, "--allow-empty")
	c.Run("sql", "postgresql", "--prune").Want(t, app.ExitUsage, "--prune")

	require.NoError(t, older.Unlock(t.Context()))
	c.Run("sql", "postgresql", "--prune", "").Prints(t, fmt.Sprintf("SELECT fencelock.prune('', %v);\n", newer.Token()))
	require.NoError(t, newer.Unlock(t.Context()))

	floor, err := locks.OldestToken(t.Context())
	require.NoError(t, err)
	c.Run("sql", "postgresql", "--prune", "").Want(t, app.ExitFailure, "--allow-empty")
	c.Run("sql", "postgresql", "--prune", "", "--allow-empty").Want(t, app.ExitOK)
	if next := clitest.Lock(t, locks, "a").Token(); floor <= newer.Token() || floor > next {
		t.Errorf("without locks: got %v, want more than %v and at most %v", floor, newer.Token(), next)
	}
}
