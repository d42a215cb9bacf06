//go:build release && linux

package upgrade

import (
	"database/sql"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	_ "modernc.org/sqlite" // the driver "sqlite"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// Tokens in rising order. They are as long as a cluster's, and differ only in a digit that rounding would lose.
const (
	writerToken = "1798603653832311" // writes the data with the old version
	staleToken  = "1798603653832312" // is refused, although it is above the writer's
	readerToken = "1798603653832313" // reads the data with the old version, which raises the fence
	nextToken   = "1798603653832314" // replaces the data with the new version
)

// samples has the data that the old version stores, by the name of its lock. The fence for S3 appends blank lines to the
// data, so the samples end in different ways.
var samples = map[string]string{
	"json":    `{"owner": "Zoë", "balance": 90}`,
	"yaml":    "notes: |+\n  kept\n\n \n",
	"binary":  "\x00\xff\r\n\x80 ",
	"empty":   "",
	"deleted": "the fence outlives this",
}

// place is where a fence keeps its data. See testdata/fence for the kinds.
type place struct {
	kind, address string
	blob          string // the SQL type for bytes; empty if this is not an SQL database
}

// sqlPlaces has an empty database of each kind.
var sqlPlaces = map[string]func(t *testing.T) place{
	"PostgreSQL": func(t *testing.T) place { return place{"pgx", servers.StartPostgres(t, "-F").DSN("postgres"), "BYTEA"} },
	"MariaDB":    func(t *testing.T) place { return bankIn(t, servers.StartMariaDB(t)) },
	"MySQL":      func(t *testing.T) place { return bankIn(t, servers.StartMySQL(t)) },
	"SQLite": func(t *testing.T) place {
		const settings = "?_pragma=busy_timeout(20000)&_pragma=journal_mode(wal)&_pragma=recursive_triggers(1)"
		return place{"sqlite", "file:" + filepath.Join(t.TempDir(), "bank.db") + settings, "BLOB"}
	},
}

func bankIn(t *testing.T, server *servers.Server) place {
	require.NoError(t, server.CreateDatabase("bank"))
	return place{"mysql", server.DSN("bank"), "BLOB"}
}

func TestStoredFencesOpen(t *testing.T) {
	current := buildFenceProgram(t, "new", root)
	places := map[string]func(t *testing.T) place{
		"Redis": func(t *testing.T) place { return place{kind: "redis", address: servers.StartRedis(t).DSN("0")} },
		"files": func(t *testing.T) place { return place{kind: "file", address: t.TempDir()} },
		"S3":    func(t *testing.T) place { return place{kind: "s3", address: filepath.Join(t.TempDir(), "bucket")} },
		"S3, large": func(t *testing.T) place {
			return place{kind: "s3-large", address: filepath.Join(t.TempDir(), "bucket")}
		},
	}
	maps.Copy(places, sqlPlaces)

	last := lastRelease(t)
	for _, release := range releases(t) {
		source := t.TempDir()
		extract(t, release, source)
		previous := buildFenceProgram(t, "old", source)
		for name, newPlace := range places {
			t.Run(release+"/"+name, func(t *testing.T) { checkStoredFence(t, newPlace(t), previous, current, release == last) })
		}
	}
}

// checkStoredFence checks that current opens what previous has stored. If previous stillRuns, as the last release does
// during an upgrade, it must also respect what current stores.
func checkStoredFence(t *testing.T, p place, previous, current fenceProgram, stillRuns bool) {
	var db *sql.DB
	if p.blob != "" {
		db = require.Must(sql.Open(p.kind, p.address))(t)
		defer db.Close()
		require.Must(db.Exec("CREATE TABLE accounts (id VARCHAR(50) PRIMARY KEY, data " + p.blob + ")"))(t)
		previous.want(t, p, "ok", "", "-", "install")
	}

	stored := map[string]string{} // what a read prints
	for name, data := range samples {
		previous.want(t, p, "ok", data, name, "write", writerToken)
		stored[name] = fmt.Sprintf("%q", data)
		if name == "deleted" {
			previous.want(t, p, "ok", "", name, "delete", writerToken)
			stored[name] = "missing"
		}
		previous.want(t, p, stored[name], "", name, "read", readerToken)
	}

	// The stale calls come first, because a read would raise a fence that had been lost.
	wantRefusals := func() {
		t.Helper()
		for name := range samples {
			for _, operation := range []string{"write", "delete", "read"} {
				current.want(t, p, "stale below "+readerToken, "stale data", name, operation, staleToken)
			}
		}
		if db != nil {
			if _, err := db.Exec("DELETE FROM accounts"); err == nil || !strings.Contains(err.Error(), "fencelock") {
				t.Errorf("a write without a lock: got %v, want the table to refuse it", err)
			}
		}
	}
	wantRefusals()
	if db != nil { // until now, the new program has used the old installation, as it does before its migration has run
		current.want(t, p, "ok", "", "-", "install")
		previous.wantRefused(t, p)
		wantRefusals()
	}

	for name := range samples {
		current.want(t, p, stored[name], "", name, "read", readerToken)

		replacements := []string{"new data"}
		if p.kind == "s3" { // what comes before the mark depends on the data
			replacements = append(replacements, samples[name])
		}
		for _, data := range replacements {
			current.want(t, p, "ok", data, name, "write", nextToken)
			if stillRuns {
				previous.want(t, p, "stale below "+nextToken, "stale data", name, "write", readerToken)
			}
			current.want(t, p, fmt.Sprintf("%q", data), "", name, "read", nextToken)
		}
	}
}

// fenceProgram is testdata/fence with the libraries of one version.
type fenceProgram struct{ version, path string }

func buildFenceProgram(t *testing.T, version, source string) fenceProgram {
	t.Helper()
	return fenceProgram{version, buildProgram(t, "fence", source)}
}

// buildProgram compiles a program in testdata with the libraries of a source tree, and returns its path.
func buildProgram(t *testing.T, name, source string) string {
	t.Helper()
	files := require.Must(filepath.Glob("testdata/" + name + "/*.go"))(t)
	folder := t.TempDir()
	program := filepath.Join(folder, name)

	// Files that are named on the command line import the packages of the working directory's module.
	args := []string{"build", "-trimpath", "-o", program}
	for _, file := range files {
		copied := filepath.Join(folder, filepath.Base(file))
		require.NoError(t, os.WriteFile(copied, []byte(require.File(t, file)), 0o600))
		args = append(args, copied)
	}
	run(t, source, "go", args...)
	return program
}

// want runs the program with the given input, and checks the outcome that it prints.
func (f fenceProgram) want(t *testing.T, p place, want, input string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), f.path, append([]string{p.kind, p.address}, args...)...)
	cmd.Stdin = strings.NewReader(input)
	if got, err := output(cmd); err != nil || got != want {
		t.Fatalf("the %s version, %s: got %s, %v; want %s", f.version, strings.Join(args, " "), got, err, want)
	}
}

// wantRefused checks that the program cannot start in an SQL database whose fence is newer than itself.
func (f fenceProgram) wantRefused(t *testing.T, p place) {
	t.Helper()
	_, err := output(exec.CommandContext(t.Context(), f.path, p.kind, p.address, "-", "install"))
	if err == nil || !strings.Contains(err.Error(), "FL007: a newer version") {
		t.Errorf("the %s version, install: got %v, want FL007", f.version, err)
	}
}

// The script of docs/guides/redis.md is a fence too, which users copy into their programs.
func TestStoredScriptFencesOpen(t *testing.T) {
	const guide = "docs/guides/redis.md"
	scriptOf := func(tree string) string { return docpage.Read(t, filepath.Join(tree, guide)).Code(t, "", "lua") }

	last := lastRelease(t)
	for _, release := range releases(t) {
		t.Run(release, func(t *testing.T) {
			source := t.TempDir()
			extract(t, release, source, guide)
			rdb := redis.NewClient(&redis.Options{Addr: servers.StartRedis(t).Addr()})
			defer rdb.Close()

			for key, fence := range map[string]string{"balance:42": "fence:{balance:42}", "{user:7}:cart": "fence:tagged:{user:7}:cart"} {
				previous := scriptFence{rdb: rdb, script: scriptOf(source), key: key, fence: fence, unnumbered: release == firstRelease}
				current := scriptFence{rdb: rdb, script: scriptOf(root), key: key, fence: fence}

				require.Must(previous.call(t, writerToken, "SET", samples["binary"]))(t)
				require.Must(previous.call(t, readerToken, "GET"))(t)
				current.wantStale(t, staleToken)
				current.wantData(t, readerToken, samples["binary"])

				require.Must(current.call(t, nextToken, "SET", "new data"))(t)
				if release == last { // a program that still runs
					previous.wantStale(t, readerToken)
					previous.wantData(t, nextToken, "new data")
				}
				current.wantData(t, nextToken, "new data")
			}
		})
	}
}

// scriptFence is one version of the script, for one key.
type scriptFence struct {
	rdb                *redis.Client
	script, key, fence string
	unnumbered         bool // the script does not order a holder's writes
}

// call does what the guide's helpers do.
func (f scriptFence) call(t *testing.T, token string, command ...any) (any, error) {
	if f.unnumbered {
		return f.rdb.Eval(t.Context(), f.script, []string{f.fence, f.key}, append([]any{token}, command...)...).Result()
	}

	args := append([]any{token, 0}, command...)
	for {
		answer, err := f.rdb.Eval(t.Context(), f.script, []string{f.fence, "fence:order:" + f.fence, f.key}, args...).Slice()
		if err != nil {
			return nil, err
		}
		if answer[0] == int64(0) {
			return answer[1], nil
		}
		args[1] = answer[0]
	}
}

func (f scriptFence) wantStale(t *testing.T, token string) {
	t.Helper()
	for _, command := range [][]any{{"SET", "refused data"}, {"DEL"}, {"GET"}} {
		if _, err := f.call(t, token, command...); err == nil || !strings.HasPrefix(err.Error(), "STALE") {
			t.Errorf("%v on %s: got %v, want STALE", command, f.key, err)
		}
	}
}

func (f scriptFence) wantData(t *testing.T, token, want string) {
	t.Helper()
	if got, err := f.call(t, token, "GET"); err != nil || got != want {
		t.Errorf("%s: got %q, %v; want %q", f.key, got, err, want)
	}
}
