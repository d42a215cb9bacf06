//go:build linux

package supervisor_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// lock returns the arguments of "fencelock lock x -- command".
func lock(command ...string) []string {
	return append([]string{"fencelock", "lock", "--ttl", ttl.String(), "x", "--"}, command...)
}

func shell(script string) []string { return lock("sh", "-c", script) }

func TestExitCodes(t *testing.T) {
	_, other := startMember(t)
	folder := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(folder, name)
		if err := os.WriteFile(path, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
		return path
	}

	for name, c := range map[string]struct {
		args  []string
		code  int
		parts []string
	}{
		"success":              {lock("true"), 0, nil},
		"42":                   {shell("exit 42"), 42, nil},
		"255":                  {shell("exit 255"), 255, nil},
		"SIGTERM":              {shell("kill -TERM $$"), 143, nil},
		"SIGKILL":              {shell("kill -KILL $$"), 137, nil},
		"not found":            {lock("no-such-command"), 127, []string{"no-such-command", "PATH"}},
		"no such file":         {lock(folder + "/none"), 127, []string{"none"}},
		"no interpreter":       {lock(file("nowhere", "#!/no/such/shell\n", 0o755)), 127, []string{"nowhere"}},
		"not executable":       {lock(file("plain", "exit 0\n", 0o644)), 126, []string{"plain", "chmod"}},
		"a directory":          {lock(folder), 126, []string{"directory"}},
		"bad interpreter":      {lock(file("directory", "#!"+folder+"\n", 0o755)), 126, []string{"permission denied"}},
		"script without #!":    {lock(file("script", "exit $1\n", 0o755), "7"), 7, nil},
		"flags of the command": {shell(`test "$0$1" = -n--help`), 1, nil},
	} {
		t.Run(name, func(t *testing.T) {
			startProcess(t, other.endpoint, c.args...).awaitExit(c.code, c.parts...)
			other.wantFree("x")
		})
	}
}

func TestArgumentsReachTheCommand(t *testing.T) {
	_, other := startMember(t)
	args := []string{"-h", "--help", "", "--config=none", "__launcher", "--", "-n", "a b", "$HOME"}
	p := startProcess(t, other.endpoint, lock(append([]string{"printf", `[%s]\n`}, args...)...)...)
	for _, want := range args {
		p.awaitLine("[" + want + "]")
	}
	p.awaitExit(0)
}

func TestUnreachable(t *testing.T) {
	t.Parallel()
	for _, flags := range []string{"--wait 2s --request-timeout 300ms", "--wait 1s", "--try --request-timeout 1s"} {
		t.Run(flags, func(t *testing.T) {
			args := append([]string{"fencelock", "lock", "x"}, strings.Fields(flags)...)
			startProcess(t, "127.0.0.1:1", append(args, "--", "true")...).awaitExit(125, "127.0.0.1:1", `lock "x"`)
		})
	}
}

func TestWaitsForTheLock(t *testing.T) {
	_, other := startMember(t)
	held := other.lock("x")
	p := startProcess(t, other.endpoint, "fencelock", "lock", "-w", "1m", "x", "--", "echo", "ran")
	eventually(t, "a waiter", func() bool { return len(other.inspect("x").Waiters) == 1 })

	if err := held.Unlock(other.context()); err != nil {
		t.Fatal(err)
	}
	p.awaitLine("ran")
	p.awaitExit(0, "") // a message is printed only if the wait took a second
}

func TestLabels(t *testing.T) {
	_, other := startMember(t)
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--label", "job=a,b", "--label", "empty=", "x", "--", "cat")
	eventually(t, "a holder", func() bool { return len(other.inspect("x").Holders) == 1 })
	got := other.wantHeld("x").Labels
	if len(got) != 2 || got["job"] != "a,b" || got["empty"] != "" {
		t.Errorf("labels %v, want job=a,b and empty=", got)
	}

	p.stdin.Close()
	p.awaitExit(0)
}

func TestEnvironment(t *testing.T) {
	_, other := startMember(t)
	const script = `echo "$FENCELOCK_LOCK"; echo $FENCELOCK_TOKEN; echo $FENCELOCK_SEQUENCER; ` +
		`env | grep -c -e ^FENCELOCK_LOCK= -e ^FENCELOCK_TOKEN= -e ^FENCELOCK_SEQUENCER=; ` +
		`fencelock check $FENCELOCK_SEQUENCER; echo $KEPT`
	cmd := exec.Command("fencelock", "lock", "a b", "--", "sh", "-c", script)
	cmd.Env = append(os.Environ(), "FENCELOCK_LOCK=outer", "FENCELOCK_TOKEN=1", "FENCELOCK_SEQUENCER=outer#1", "KEPT=kept")
	p := startCommand(t, other.endpoint, cmd)

	p.awaitLine("a b")
	token := p.line()
	p.awaitLine("a%20b#" + token)
	p.awaitLine("3")
	p.awaitLine("a%20b#" + token + " holds the lock")
	p.awaitLine("kept")
	p.awaitExit(0)
}

func TestHoldWithoutACommand(t *testing.T) {
	_, other := startMember(t)
	hold := func(t *testing.T) *process {
		p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", ttl.String(), "x")
		if got, want := p.line(), "x#"+other.wantHeld("x").Token.String(); got != want {
			t.Errorf("printed %q, want %q", got, want)
		}
		return p
	}

	t.Run("until the end of standard input", func(t *testing.T) {
		p := hold(t)
		p.stdin.Close()
		p.awaitExit(0)
		other.wantFree("x")
	})
	t.Run("until a signal", func(t *testing.T) {
		p := hold(t)
		p.signal(os.Interrupt)
		p.awaitExit(0)
		other.wantFree("x")
	})
	t.Run("until it is lost", func(t *testing.T) {
		p := hold(t)
		other.revoke("x")
		p.awaitExit(123, `lock "x": lock lost`)
	})
}
