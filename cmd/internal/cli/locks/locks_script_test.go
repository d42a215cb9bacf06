//go:build long

package locks

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// TestScripts runs testdata/script/*.txt. Each script has a new member with an empty
// store, so that tokens are predictable. "fencelock" is this program in a process of its
// own; scriptCommands has the other commands.
func TestScripts(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/script/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("scripts: %v, %v", files, err)
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			members := clustertest.StartConfig(t, clustertest.Config{
				Members: 1,
				Edit:    func(_ int, cfg *cluster.Config) { cfg.TokenFloor = 1 }, // the scripts name their tokens
			})

			testscript.Run(t, testscript.Params{
				Files: []string{file},
				Cmds:  scriptCommands(),
				Setup: func(env *testscript.Env) error {
					bin := filepath.Join(env.WorkDir, ".bin")
					env.Setenv("FENCELOCK_TEST_MAIN", "1")
					env.Setenv("FENCELOCK_CLIENT_ENDPOINTS", members.Endpoint(0))
					env.Setenv("FENCELOCK_CLIENT_OWNER", "me")
					env.Setenv("FENCELOCK_CLIENT_TTL", "10m") // no renewal is due during a script, so none can be reported as late
					env.Setenv("FENCELOCK_CLIENT_REQUEST_TIMEOUT", (clitest.Timeout / 2).String())
					env.Setenv("NOBODY", clitest.DeadEndpoint)
					env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))

					if err := os.Mkdir(bin, 0o755); err != nil {
						return err
					}
					return os.Symlink(program, filepath.Join(bin, "fencelock"))
				},
			})
		})
	}
}

func scriptCommands() map[string]func(*testscript.TestScript, bool, []string) {
	return map[string]func(*testscript.TestScript, bool, []string){
		"eventually": eventually,
		"code":       code,
		"givesup":    givesUp,
		"cmptext":    compareText,
	}
}

// eventually repeats a command until it succeeds. It is for results of background tasks.
func eventually(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 {
		ts.Fatalf("usage: eventually COMMAND [ARGUMENT]...")
	}

	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for end := time.Now().Add(clitest.Timeout / 2); ; <-ticker.C {
		err := ts.Exec(args[0], args[1:]...)
		if err == nil {
			return
		}
		if time.Now().After(end) {
			ts.Fatalf("%q: %v, for %v", args, err, clitest.Timeout/2)
		}
	}
}

// code runs a command that must return the given exit code: code N COMMAND.
func code(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: code N COMMAND [ARGUMENT]...")
	}
	err := ts.Exec("sh", append([]string{"-c",
		`"$@"; code=$?; test $code = "$0" || { echo "exit code $code, want $0" >&2; exit 1; }; exit 0`}, args...)...)
	ts.Check(err)
}

// givesUp runs a command whose --wait must run out behind a holder. A busy machine can use up that time before
// the command has seen the holder. The command then reports an unavailable cluster, and givesUp runs it again.
func givesUp(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 {
		ts.Fatalf("usage: givesup COMMAND [ARGUMENT]...")
	}

	for end := time.Now().Add(clitest.Timeout / 2); ; {
		err := ts.Exec(args[0], args[1:]...)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == exitLocked {
			return
		}
		if !strings.Contains(ts.ReadFile("stderr"), "cluster unavailable") || time.Now().After(end) {
			ts.Fatalf("%q: got %v, want exit code %d", args, err, exitLocked)
		}
	}
}

// compareText compares a command's output with a file: cmptext stdout FILE. It replaces
// ages, remaining times and times of day with AGE, LEFT and TIME, and several spaces with
// one.
func compareText(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: cmptext stdout|stderr FILE")
	}
	got, want := normalize(ts.ReadFile(args[0])), normalize(ts.ReadFile(args[1]))
	if got != want {
		ts.Fatalf("%s:\n%s\nwant, as in %s:\n%s", args[0], got, args[1], want)
	}
}

func TestKnown(t *testing.T) {
	got := normalize("a     12s ago  1m2s ago  13s of 15s 15:04:05.123 x-1   127.0.0.1:2379")
	if want := "a  AGE  AGE  LEFT TIME x-1  ADDRESS"; got != want {
		t.Errorf("normalize: %q, want %q", got, want)
	}
	if got := normalize("12 s, 13s"); got != "12 s, 13s" || strings.Contains(got, "AGE") {
		t.Errorf("normalize changes %q", got)
	}
}

// normalize replaces the parts of a command's output that differ from run to run.
func normalize(text string) string {
	for _, r := range []struct{ pattern, by string }{
		{`\b\d+s of \d+s\b`, "LEFT"},
		{`\b(\d+m)?\d+ ?s ago\b`, "AGE"},
		{`longest wait: \w+`, "longest wait: AGE"},
		{`\b\d\d:\d\d:\d\d\.\d{3}\b`, "TIME"},
		{`\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z`, "TIME"},
		{`(ttl_left_seconds"?): \d+`, `$1: LEFT`},
		{`lease: "([0-9a-f]+)"`, `lease: $1`}, // YAML quotes an ID that looks like a number
		{`(lease"?: "?)[0-9a-f]{6,}`, `${1}ID`},
		{`/@/[0-9a-f]{6,}-`, `/@/ID-`},
		{`127\.0\.0\.1:\d+`, "ADDRESS"},
		{` {2,}`, "  "},
	} {
		text = regexp.MustCompile(r.pattern).ReplaceAllString(text, r.by)
	}
	return text
}
