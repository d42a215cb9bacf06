//go:build long && linux

package supervisor_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/internal/test/require"
)

// scattered is a script whose descendants leave its group in several ways, and ignore SIGTERM. Each prints its process ID.
const scattered = `step='trap "" TERM; echo $$; exec sleep 100'
	timeout 100 sh -c "$step" &
	setsid sh -c "$step" &
	setsid sh -c 'trap "" TERM; echo $$; kill -STOP $$' &
	`

// orphans adds two descendants to scattered that have lost their parents. The second has also lost the leader of its group.
const orphans = `(setsid sh -c "$step" &)
	bash -c 'set -m; (sh -c "$0" &) & wait' "$step" 2>/dev/null
	`

// pids reads process IDs, and kills those processes at the end of the test.
func (p *process) pids(count int) (pids []int) {
	p.t.Helper()
	for range count {
		pid := p.pid()
		pids = append(pids, pid)
		handle, _ := os.FindProcess(pid) // a pidfd, so the ID cannot be reused
		p.t.Cleanup(func() { _ = handle.Kill() })
	}
	return pids
}

func TestDescendantsAreStopped(t *testing.T) {
	_, other := startMember(t)
	run := func(t *testing.T, name, script string, flags ...string) *process {
		args := append([]string{"fencelock", "lock", "--grace=200ms"}, flags...)
		return startProcess(t, other.endpoint, append(args, name, "--", "sh", "-c", script)...)
	}
	wantGoneBeforeNextHolder := func(t *testing.T, name string, pids []int) {
		next, err := other.Lock(other.context(), name)
		require.NoError(t, err)
		wantGone(t, pids)
		require.NoError(t, next.Unlock(t.Context()))
	}
	// A second SIGTERM would abort a step's cleanup. This parent passes the signal on late, so that the two cannot merge.
	wantOneSIGTERM := func(t *testing.T, name, prefix string) {
		step := `trap "echo term; exit" TERM; while :; do sleep 0.05; done`
		parent := `trap "sleep 0.5; echo passing; kill \$!; wait; exit" TERM; ` + prefix + ` sh -c "$0" & wait`
		p := startProcess(t, other.endpoint, limited(name, `setsid sh -c '`+parent+`' '`+step+`' & wait`)...)
		p.awaitLine("passing")
		p.awaitLine("term")
		p.awaitExit(123, gaveUp)
	}

	runTogether(t, other, map[string]func(*testing.T, string){
		"at a limit": func(t *testing.T, name string) {
			p := run(t, name, scattered+orphans+"wait", "--max-silence", silence.String())
			wantGoneBeforeNextHolder(t, name, p.pids(5))
			p.awaitExit(123, gaveUp)
		},
		"after a signal": func(t *testing.T, name string) {
			p := run(t, name, scattered+orphans+"wait")
			pids := p.pids(5)
			p.signal(syscall.SIGTERM)
			wantGoneBeforeNextHolder(t, name, pids)
			p.awaitExit(143, "left processes behind")
		},
		"when the command dies of a signal": func(t *testing.T, name string) {
			p := run(t, name, scattered+orphans+"read line; kill -KILL $$")
			pids := p.pids(5)
			p.stdin.Close()
			wantGoneBeforeNextHolder(t, name, pids)
			p.awaitExit(137, "left processes behind")
		},
		"but not when it exits after a reload": func(t *testing.T, name string) {
			p := run(t, name, `trap "exit 0" HUP; setsid sh -c 'echo $$; exec sleep 100 2>&-' & wait`)
			daemon := p.pids(1)[0]
			p.signal(syscall.SIGHUP)
			p.awaitExit(0)
			if gone(daemon) {
				t.Errorf("the daemon, process %d, was killed", daemon)
			}
		},
		"after a break": func(t *testing.T, name string) {
			p := run(t, name, scattered+orphans+"wait")
			pids := p.pids(5)
			other.breakLock(name)
			p.awaitExit(123, "lock lost")
			wantGone(t, pids)
		},
		"when fencelock is killed": func(t *testing.T, name string) {
			p := run(t, name, scattered+orphans+"wait", "--ttl=1m")
			pids := p.pids(5)
			p.signal(syscall.SIGKILL)
			for _, pid := range pids {
				eventually(t, "the end of a descendant", func() bool { return gone(pid) })
			}
			other.revoke(name)
		},
		"when the reaper is killed": func(t *testing.T, name string) {
			p := run(t, name, scattered+"wait")
			pids := p.pids(3)
			require.NoError(t, syscall.Kill(p.reaper(), syscall.SIGKILL))
			p.awaitExit(125, "reaper", "has died")
			for _, pid := range pids {
				eventually(t, "the end of a descendant", func() bool { return gone(pid) })
			}
		},
		"with SIGTERM first, even if they are stopped": func(t *testing.T, name string) {
			script := `setsid sh -c 'trap "echo cleaned; exit" TERM; kill -STOP $$' & wait`
			p := startProcess(t, other.endpoint, limited(name, script)...)
			p.awaitLine("cleaned")
			p.awaitExit(123, gaveUp)
		},
		"with SIGTERM from a parent like timeout": func(t *testing.T, name string) { wantOneSIGTERM(t, name, "") },
		"or like a nested fencelock":              func(t *testing.T, name string) { wantOneSIGTERM(t, name, "setsid") },
		// Each generation starts the next one and exits, for as long as the test's directory exists. All of them share a flock.
		"while they fork": func(t *testing.T, name string) {
			file := filepath.Join(t.TempDir(), "flock")
			script := `exec 9>` + file + `; flock 9
				setsid sh -c 'hop() { if [ $1 -lt 900 ] && [ -e $0 ]; then hop $(($1+1)) & else sleep 20; fi; }; ` +
				`echo ready; hop 0' ` + file + `
				sleep 1000`
			p := run(t, name, script)
			p.awaitLine("ready")

			other.breakLock(name)
			p.awaitExit(123, "lock lost")

			shared, err := os.Open(file)
			require.NoError(t, err)
			defer shared.Close()
			if err := unix.Flock(int(shared.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
				t.Errorf("a descendant still has the file open: %v", err)
			}
		},
		"but not a child that fencelock has inherited": func(t *testing.T, name string) {
			script := `sleep 100 >/dev/null 2>&1 & echo $!; exec fencelock lock ` + name + ` -- sh -c 'echo ready; sleep 1000'`
			p := startProcess(t, other.endpoint, "sh", "-c", script)
			child := p.pids(1)[0]
			p.awaitLine("ready")

			other.breakLock(name)
			p.awaitExit(123, "lock lost")
			if gone(child) {
				t.Errorf("process %d was killed, although the command has not started it", child)
			}
		},
	})
}
