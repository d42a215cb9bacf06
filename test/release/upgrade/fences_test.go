//go:build release && linux

package upgrade

import (
	"database/sql"
	"fmt"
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

func TestStoredFencesOpen(t *testing.T) {
	source := t.TempDir()
	extractLastRelease(t, source)
	previous, current := buildFenceProgram(t, "old", source), buildFenceProgram(t, "new", root)

	places := map[string]func(t *testing.T) place{
		"PostgreSQL": func(t *testing.T) place { return place{"pgx", servers.StartPostgres(t, "-F").DSN("postgres"), "BYTEA"} },
		"MariaDB": func(t *testing.T) place {
			server := servers.StartMariaDB(t)
			require.NoError(t, server.CreateDatabase("bank"))
			return place{"mysql", server.DSN("bank"), "BLOB"}
		},
		"SQLite": func(t *testing.T) place {
			return place{"sqlite", "file:" + filepath.Join(t.TempDir(), "bank.db") + "?_pragma=recursive_triggers(1)", "BLOB"}
		},
		"Redis": func(t *testing.T) place { return place{kind: "redis", address: servers.StartRedis(t).DSN("0")} },
		"files": func(t *testing.T) place { return place{kind: "file", address: t.TempDir()} },
		"S3":    func(t *testing.T) place { return place{kind: "s3", address: filepath.Join(t.TempDir(), "bucket")} },
		"S3, large": func(t *testing.T) place {
			return place{kind: "s3-large", address: filepath.Join(t.TempDir(), "bucket")}
		},
	}
	for name, newPlace := range places {
		t.Run(name, func(t *testing.T) { checkStoredFence(t, newPlace(t), previous, current) })
	}
}

func checkStoredFence(t *testing.T, p place, previous, current fenceProgram) {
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
		wantRefusals()
	}

	for name := range samples {
		current.want(t, p, stored[name], "", name, "read", readerToken)
		current.want(t, p, "ok", "new data", name, "write", nextToken)
		previous.want(t, p, "stale below "+nextToken, "stale data", name, "write", readerToken) // a program that still runs
		current.want(t, p, `"new data"`, "", name, "read", nextToken)
		if p.kind == "s3" { // what comes before the mark depends on the data
			current.want(t, p, "ok", samples[name], name, "write", nextToken)
			previous.want(t, p, "stale below "+nextToken, "stale data", name, "write", readerToken)
			current.want(t, p, fmt.Sprintf("%q", samples[name]), "", name, "read", nextToken)
		}
	}
}

// fenceProgram is testdata/fence with the libraries of one version.
type fenceProgram struct{ version, path string }

func buildFenceProgram(t *testing.T, version, source string) fenceProgram {
	t.Helper()
	files := require.Must(filepath.Glob("testdata/fence/*.go"))(t)
	folder := t.TempDir()
	p := fenceProgram{version, filepath.Join(folder, "fence")}

	// Files that are named on the command line import the packages of the working directory's module.
	args := []string{"build", "-trimpath", "-o", p.path}
	for _, file := range files {
		copied := filepath.Join(folder, filepath.Base(file))
		require.NoError(t, os.WriteFile(copied, []byte(require.File(t, file)), 0o600))
		args = append(args, copied)
	}
	run(t, source, "go", args...)
	return p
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

// The script of docs/guides/redis.md is a fence too, which users copy into their programs.
func TestStoredScriptFencesOpen(t *testing.T) {
	const guide = "docs/guides/redis.md"
	source := t.TempDir()
	extractLastRelease(t, source, guide)
	scriptOf := func(tree string) string { return docpage.Read(t, filepath.Join(tree, guide)).Code(t, "", "lua") }
	previous, current := scriptOf(source), scriptOf(root)

	rdb := redis.NewClient(&redis.Options{Addr: servers.StartRedis(t).Addr()})
	defer rdb.Close()

	for key, fence := range map[string]string{"balance:42": "fence:{balance:42}", "{user:7}:cart": "fence:tagged:{user:7}:cart"} {
		type helper func(script, token string, command ...any) (any, error)
		oldHelper := func(script, token string, command ...any) (any, error) {
			return rdb.Eval(t.Context(), script, []string{fence, key}, append([]any{token}, command...)...).Result()
		}
		newHelper := func(script, token string, command ...any) (any, error) {
			args := append([]any{token, 0}, command...)
			for {
				answer, err := rdb.Eval(t.Context(), script, []string{fence, "fence:order:" + fence, key}, args...).Slice()
				if err != nil {
					return nil, err
				}
				if answer[0] == int64(0) {
					return answer[1], nil
				}
				args[1] = answer[0]
			}
		}
		wantRefusal := func(what, want string, call helper, script, token string) {
			for _, command := range [][]any{{"SET", "refused data"}, {"DEL"}, {"GET"}} {
				if _, err := call(script, token, command...); err == nil || !strings.HasPrefix(err.Error(), want) {
					t.Errorf("%s, %v on %s: got %v, want %s", what, command, key, err, want)
				}
			}
		}
		wantData := func(call helper, script, token, want string) {
			if got, err := call(script, token, "GET"); err != nil || got != want {
				t.Errorf("%s: got %q, %v; want %q", key, got, err, want)
			}
		}

		require.Must(oldHelper(previous, writerToken, "SET", samples["binary"]))(t)
		require.Must(oldHelper(previous, readerToken, "GET"))(t)
		wantRefusal("the new script", "STALE", newHelper, current, staleToken)
		wantRefusal("the old helper with the new script", "ERR", oldHelper, current, nextToken)
		wantRefusal("the new helper with the old script", "ERR", newHelper, previous, nextToken)
		wantData(newHelper, current, readerToken, samples["binary"])

		// Both versions share a token, and then each takes over from the other.
		require.Must(newHelper(current, readerToken, "SET", "new data"))(t)
		wantData(oldHelper, previous, readerToken, "new data")
		require.Must(newHelper(current, nextToken, "SET", "newer data"))(t)
		wantRefusal("the old script", "STALE", oldHelper, previous, readerToken)

		const lastToken = nextToken + "0"
		wantData(oldHelper, previous, lastToken, "newer data")
		wantRefusal("the new script after the old one", "STALE", newHelper, current, nextToken)
		require.Must(newHelper(current, lastToken, "SET", "last data"))(t)
		wantData(oldHelper, previous, lastToken, "last data")
	}
}
