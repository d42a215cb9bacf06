//go:build system

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// leaderRecipe is the leader of one guide. Its code is the block under "Elect a leader", and the one under
// "Resign at SIGTERM".
type leaderRecipe struct {
	name         string
	guide        string // the page in docs/guides
	language     string // the mark on its code blocks
	lock         string // the election's lock
	fencesLeader bool   // the write also passes the fence of that lock
	exitCode     int    // after SIGTERM
	complaint    string // part of what it logs before it campaigns again

	// build makes a program of the two blocks in dir, and returns its command.
	build func(t *testing.T, dir, lead, resign string) []string

	shortLimits   edits // scale the limits on silence down
	shortWait     edits // scale a standby's wait down, if it has an end
	shortTimeouts edits // scale the driver's timeouts down
	noTimeouts    edits // turn those off, so that only the limits can help
	shortShutdown edits // scale the wait after SIGTERM down
	failingWork   edits // make the work fail with the message ownError, outside the database
}

// edits maps parts of a recipe to their replacements.
type edits map[string]string

const ownError = "a bug in the work"

var leaderRecipes = []leaderRecipe{
	{
		name: "Go", guide: "go-jobs.md", language: "go", lock: "billing", complaint: "campaign again",
		build: buildGoLeader,
		shortLimits: edits{
			"MaxSilence: time.Minute":      "MaxSilence: 3 * time.Second",
			"MaxSilence: 30 * time.Second": "MaxSilence: 2 * time.Second",
			"After(10 * time.Second)":      "After(time.Second / 2)",
		},
		failingWork: edits{"_, err := tx.ExecContext(": `panic("` + ownError + `"); _, err := tx.ExecContext(`},
	},
	{
		name: "Python", guide: "python.md", language: "python", lock: "top-up", complaint: "campaigning again",
		fencesLeader:  true,
		build:         buildPythonLeader,
		shortLimits:   edits{"max_silence=60": "max_silence=3", "max_silence=30": "max_silence=2"},
		shortWait:     edits{"timeout=5": "timeout=1"},
		shortTimeouts: edits{"connect_timeout=10": "connect_timeout=4"},
		noTimeouts:    edits{"connect_timeout=10": "connect_timeout=3600"},
		shortShutdown: edits{"join(timeout=20)": "join(timeout=1)"},
		failingWork:   edits{"connection.execute(TOP_UP)": `raise ValueError("` + ownError + `")`},
	},
	{
		name: "JavaScript", guide: "javascript.md", language: "js", lock: "top-up", complaint: "campaigning again",
		fencesLeader:  true,
		build:         buildJavaScriptLeader,
		shortLimits:   edits{`maxSilence: "1m"`: `maxSilence: "3s"`, `maxSilence: "30s"`: `maxSilence: "2s"`},
		shortTimeouts: edits{"10_000": "4000", "40_000": "4000"},
		noTimeouts:    edits{"10_000": "0", "40_000": "0"},
		shortShutdown: edits{"20_000": "1000"},
		failingWork:   edits{"const topUp = (tx) =>": `const topUp = (tx) => { throw Error("` + ownError + `") } //`},
	},
	{
		name: "Java", guide: "java.md", language: "java", lock: "top-up", complaint: "campaigning again",
		fencesLeader: true,
		exitCode:     128 + int(syscall.SIGTERM),
		build:        buildJavaLeader,
		shortLimits: edits{
			"withMaxSilence(Duration.ofMinutes(1))":  "withMaxSilence(Duration.ofSeconds(3))",
			"withMaxSilence(Duration.ofSeconds(30))": "withMaxSilence(Duration.ofSeconds(2))",
		},
		shortWait:     edits{"waitAtMost(Duration.ofSeconds(30))": "waitAtMost(Duration.ofSeconds(1))"},
		shortTimeouts: edits{"setSocketTimeout(40)": "setSocketTimeout(4)"},
		noTimeouts:    edits{"setSocketTimeout(40)": "setSocketTimeout(0)"},
		shortShutdown: edits{"20_000": "1000"},
		failingWork:   edits{"update.execute(": `Integer.parseInt("` + ownError + `"); update.execute(`},
	},
}

// goLeader is what a reader of the Go guide adds to its blocks.
const goLeader = `package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/sqlfence"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	cfg := must(client.ConfigFromEnv())
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	locks := must(client.New(cfg))
	fence := must(sqlfence.New(sqlfence.Config{Dialect: sqlfence.PostgreSQL, Verify: locks.Check}))
	if err := run(locks, fence, must(sql.Open("pgx", os.Getenv("DATABASE_URL")))); err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
`

func buildGoLeader(t *testing.T, dir, lead, resign string) []string {
	program := filepath.Join(dir, "leader")
	runIn(t, root, nil, "go", "build", "-ldflags=-s", "-o", program, save(t, dir, "main.go", goLeader+lead+resign))
	return []string{program}
}

func buildPythonLeader(t *testing.T, dir, lead, resign string) []string {
	needPython(t)
	return []string{python, save(t, dir, "leader.py", lead+resign)}
}

func buildJavaScriptLeader(t *testing.T, dir, lead, resign string) []string {
	needJavaScript(t)
	modules := filepath.Join(dir, "node_modules")
	require.NoError(t, os.Mkdir(modules, 0o700))
	for _, path := range []string{"client/js/node_modules/fencelock", "client/js/test/node_modules/pg"} {
		require.NoError(t, os.Symlink(filepath.Join(root, path), filepath.Join(modules, filepath.Base(path))))
	}

	save(t, dir, "leader.mjs", lead)
	return []string{"node", save(t, dir, "replica.mjs", resign)}
}

const javaImports = `import io.github.fencelock.*;
import io.github.fencelock.jdbc.SqlFence;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import org.postgresql.ds.PGSimpleDataSource;
`

func buildJavaLeader(t *testing.T, dir, lead, resign string) []string {
	needJava(t)
	args := []string{"-proc:none", save(t, dir, "Leader.java", javaImports+"class Leader {\n"+lead+resign+"}\n")}
	for _, option := range workers.JavaOptions() {
		args = append(args, "-J"+option)
	}
	runIn(t, dir, nil, "javac", args...)

	classPath := dir + ":" + os.Getenv("CLASSPATH")
	return slices.Concat([]string{"java"}, workers.JavaOptions(), []string{"-cp", classPath, "Leader"})
}

// save writes a file, and returns its path.
func save(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// leaderPrograms maps the code of each leader that has been built to its command.
var leaderPrograms sync.Map

// command builds the recipe as the guide prints it, apart from the changes.
func (r leaderRecipe) command(t *testing.T, changes ...edits) []string {
	t.Helper()
	page := docpage.Read(t, filepath.Join(root, "docs/guides", r.guide))
	lead, resign := page.Code(t, "Elect a leader", r.language), page.Code(t, "Resign at SIGTERM", r.language)
	for _, change := range changes {
		for old, replacement := range change {
			if n := strings.Count(lead+resign, old); n != 1 {
				t.Fatalf("got %q %d times in the leader of %s, want it once", old, n, r.guide)
			}
			lead = strings.Replace(lead, old, replacement, 1)
			resign = strings.Replace(resign, old, replacement, 1)
		}
	}

	if command, ok := leaderPrograms.Load(lead + resign); ok {
		return command.([]string)
	}
	dir, err := os.MkdirTemp(sharedRig(t).dir, "leader-")
	require.NoError(t, err)
	command := r.build(t, dir, lead, resign)
	leaderPrograms.Store(lead+resign, command)
	return command
}

// replica is a process that runs a leader's recipe.
type replica struct {
	t       *testing.T
	cmd     *exec.Cmd
	logPath string
	exited  chan struct{}
}

func startReplica(t *testing.T, command []string, variables ...string) *replica {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer log.Close()

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(), variables...)
	cmd.Stdout = log
	cmd.Stderr = log
	require.NoError(t, cmd.Start())

	r := &replica{t: t, cmd: cmd, logPath: log.Name(), exited: make(chan struct{})}
	go func() {
		defer close(r.exited)
		_ = cmd.Wait()
	}()

	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-r.exited
		if t.Failed() {
			t.Logf("output of the replica %d:\n%s", cmd.Process.Pid, r.log())
		}
	})
	return r
}

func (r *replica) log() string { return require.File(r.t, r.logPath) }

// terminate sends SIGTERM, and returns the exit code.
func (r *replica) terminate() int {
	r.t.Helper()
	require.NoError(r.t, r.cmd.Process.Signal(syscall.SIGTERM))
	select {
	case <-r.exited:
	case <-time.After(testTimeout):
		r.t.Fatalf("the replica still runs %v after SIGTERM", testTimeout)
	}
	return r.cmd.ProcessState.ExitCode()
}
