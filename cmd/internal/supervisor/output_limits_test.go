//go:build long && linux

package supervisor_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	// silence is the limit of these tests. It leaves time for a pause of the machine.
	silence = 3 * time.Second

	// chatter is a script that prints dots for longer than silence.
	chatter = "for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16; do printf .; sleep 0.25; done"

	// overflow is a script that prints 86,000 bytes, which is more than one pipe holds, and less than two do.
	overflow = "head -c 66000 /dev/zero; head -c 20000 /dev/zero"

	gaveUp = "the holder gave it up after 3s without progress"
)

// limited returns the arguments that run a script under a lock with a limit on silence.
func limited(name, script string) []string {
	return []string{"fencelock", "lock", "--ttl", "5m", "--max-silence", silence.String(), name, "--", "sh", "-c", script}
}

// redirected runs a command with redirections, such as "2>&1".
func redirected(args []string, redirections string) []string {
	return append([]string{"sh", "-c", `exec "$@" ` + redirections, "sh"}, args...)
}

// outlastSilence waits long enough for a command that has just written output to exceed the limit on silence.
func outlastSilence() { <-time.After(silence * 3 / 2) }

// runTogether runs subtests concurrently, regardless of -parallel, because they mostly wait. Each has a lock of its own.
func runTogether(t *testing.T, o other, tests map[string]func(t *testing.T, name string)) {
	var running sync.WaitGroup
	for name, test := range tests {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				name := strings.ReplaceAll(name, " ", "-")
				test(t, name)
				other{o.Client, t, o.endpoint}.wantFree(name)
			})
		})
	}
	running.Wait()
}

func TestLimits(t *testing.T) {
	_, other := startMember(t)
	runTogether(t, other, map[string]func(*testing.T, string){
		"a silent group is killed": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint,
				limited(name, `trap "exit 0" TERM; echo $FENCELOCK_SEQUENCER; sleep 1000 & echo $!; wait`)...)
			seq, err := fencing.ParseSequencer(p.line())
			require.NoError(t, err)
			child := p.pid()

			next, err := other.Lock(other.context(), name)
			require.NoError(t, err)
			if !gone(child) {
				t.Errorf("process %d lives on beside the next holder", child)
			}

			p.awaitExit(123, gaveUp, "--max-silence")
			if err := other.Check(t.Context(), seq); !errors.Is(err, client.ErrStale) {
				t.Errorf("Check(%v) = %v, want %v", seq, err, client.ErrStale)
			}
			require.NoError(t, next.Unlock(t.Context()))
		},
		"the reason is recorded": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, limited(name, `echo $FENCELOCK_SEQUENCER; exec sleep 1000`)...)
			seq, err := fencing.ParseSequencer(p.line())
			require.NoError(t, err)
			p.awaitExit(123, gaveUp)
			if err := other.Check(t.Context(), seq); !strings.Contains(fmt.Sprint(err), gaveUp) {
				t.Errorf("Check(%v) = %v, want it to say %q", seq, err, gaveUp)
			}
		},
		"the command cleans up under its lock": func(t *testing.T, name string) {
			script := `trap 'echo term; read line; fencelock kv put ` + name + ` key value && echo cleaned; exit 0' TERM; sleep 1000 & wait`
			p := startProcess(t, other.endpoint, limited(name, script)...)
			p.awaitLine("term")
			other.wantLocked(name)
			p.stdin.Close()
			p.awaitLine("cleaned")
			p.awaitExit(123, gaveUp)
		},
		"output does not extend the grace": func(t *testing.T, name string) {
			script := `trap 'while echo term; do sleep 0.1; done' TERM; sleep 1000 & wait`
			p := startProcess(t, other.endpoint, "fencelock", "lock", "--max-silence=3s", "--grace=1s", name, "--", "sh", "-c", script)
			p.awaitLine("term")
			p.awaitExit(123, gaveUp)
		},
		"a break ends the grace": func(t *testing.T, name string) { // which is a minute, longer than the test waits
			p := startProcess(t, other.endpoint, limited(name, `trap "echo term; sleep 1000" TERM; sleep 1000 & wait`)...)
			p.awaitLine("term")
			other.breakLock(name)
			p.awaitExit(123, "broken")
		},
		"writes to a file are progress, even while it is rotated": func(t *testing.T, name string) {
			log := filepath.Join(t.TempDir(), "log")
			script := "for i in $(seq 16); do printf %${i}s; : >" + log + "; sleep 0.25; done" // the size stays 0
			startProcess(t, other.endpoint, redirected(limited(name, script), ">>"+log)...).awaitExit(0, "")
		},
		"so is growth": func(t *testing.T, name string) {
			out := filepath.Join(t.TempDir(), "out")
			script := chatter + " >>" + out // the offset stays 0, as during a long copy_file_range
			startProcess(t, other.endpoint, redirected(limited(name, script), ">"+out)...).awaitExit(0, "")
		},
		"writes to a log by name are progress": func(t *testing.T, name string) {
			log := filepath.Join(t.TempDir(), "log")
			startProcess(t, other.endpoint, redirected(limited(name, chatter+" >>/dev/stderr"), ">>"+log+" 2>&1")...).awaitExit(0, "")
			if got, want := require.File(t, log), strings.Repeat(".", 16); got != want {
				t.Errorf("got the log %q, want %q", got, want)
			}
		},
		"even if each replaces the last": func(t *testing.T, name string) {
			script := "for i in $(seq 16); do echo step >/dev/stdout; sleep 0.25; done"
			startProcess(t, other.endpoint, redirected(limited(name, script), ">>"+filepath.Join(t.TempDir(), "log"))...).awaitExit(0, "")
		},
		"writes to a pipe by name are progress": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, limited(name, chatter+" >/dev/stderr")...).awaitExit(0, "................")
		},
		"standard output is progress": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, redirected(limited(name, chatter), ">/dev/null")...).awaitExit(0, "")
		},
		"standard error is progress": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, limited(name, "exec >&2; "+chatter)...).awaitExit(0, "................")
		},
		"fenced writes of other processes are not": func(t *testing.T, name string) {
			log := filepath.Join(t.TempDir(), "log")
			script := "while sleep 0.5; do fencelock kv put " + name + " key value; done >/dev/null"
			startProcess(t, other.endpoint, redirected(limited(name, script), ">>"+log)...).awaitExit(123, gaveUp)
		},
		"a slow reader is not silence": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, limited(name, "echo ready; exec dd if=/dev/zero bs=100000 count=10 2>/dev/null")...)
			p.awaitLine("ready")

			const reads, size = 16, 2048 // less than a pipe holds, in more than the limit
			for range reads {
				<-time.After(silence / 10)
				_, err := io.CopyN(io.Discard, p.stdout.reader, size)
				require.NoError(t, err)
			}

			wantRest(t, p, 1_000_000-reads*size)
			p.awaitExit(0, "")
		},
		"a stalled reader is": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, limited(name, "exec yes")...).awaitExit(123, gaveUp)
		},
		"the rest of the output waits for its reader without the lock": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, limited(name, "echo ready; "+overflow)...)
			p.awaitLine("ready")
			eventually(t, "the lock is released", func() bool { return len(other.inspect(name).Holders) == 0 })
			outlastSilence()
			wantRest(t, p, 86_000)
			p.awaitExit(0, "")
		},
		"neither output nor its reader extends the duration": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, "fencelock", "lock", "--max-silence=1m", "--max-duration=2s", name, "--", "yes")
			p.awaitExit(123, "after holding it for 2s", "--max-duration")
		},
		"the duration without a command": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, "fencelock", "lock", "--max-duration=1s", name).awaitExit(123, "after holding it for 1s")
		},
		"a command that ends past its limit has not succeeded": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, limited(name, "echo $$; read line; echo late")...)
			pid := p.pid()
			p.signal(syscall.SIGSTOP)
			outlastSilence()
			_, _ = io.WriteString(p.stdin, "\n")
			eventually(t, "the command ends", func() bool { return gone(pid) })
			p.signal(syscall.SIGCONT)
			p.awaitExit(123, gaveUp)
		},
	})
}

// wantRest reads the output of a process to its end.
func wantRest(t *testing.T, p *process, bytes int64) {
	t.Helper()
	require.NoError(t, p.stdout.file.SetReadDeadline(time.Now().Add(testTimeout)))
	if n, err := io.Copy(io.Discard, p.stdout.reader); n != bytes || err != nil {
		t.Errorf("read %d bytes and %v, want %d", n, err, bytes)
	}
}

// job returns the arguments that run a script as a job with a limit on silence.
func job(name, maxSilence, script string) []string {
	return []string{"fencelock", "once", name, "--tick=2026-01-05T00:00:00Z", "--max-silence", maxSilence, "--", "sh", "-c", script}
}

// wantRetry fails the test if the job's tick is recorded as a success.
func wantRetry(t *testing.T, endpoint, name string) {
	t.Helper()
	startProcess(t, endpoint, job(name, "5m", "exit 7")...).awaitExit(7, "")
}

func TestRelay(t *testing.T) {
	_, other := startMember(t)
	relayed := func(name, script string) []string {
		return []string{"fencelock", "lock", "--max-silence=5m", name, "--", "sh", "-c", script}
	}
	runTogether(t, other, map[string]func(*testing.T, string){
		"a socket for both keeps the order": func(t *testing.T, name string) {
			ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
			require.NoError(t, err)
			journal, theirs := os.NewFile(uintptr(ends[0]), "journal"), os.NewFile(uintptr(ends[1]), "output")
			defer journal.Close()

			args := redirected(relayed(name, "for i in $(seq 100); do echo out; echo err >&2; done"), ">&2")
			p := startWithStderr(t, other.endpoint, theirs, args...)
			theirs.Close()

			got, err := io.ReadAll(journal)
			require.NoError(t, err)
			if want := strings.Repeat("out\nerr\n", 100); !strings.HasSuffix(string(got), want) { // a note on the wait may come first
				t.Errorf("got %q, want %q", got, want)
			}
			p.awaitExit(0)
		},
		"another process makes the pipe non-blocking": func(t *testing.T, name string) {
			reader, shared, err := os.Pipe()
			require.NoError(t, err)
			defer reader.Close()
			p := startWithStderr(t, other.endpoint, shared, relayed(name, "echo ready; read line; exec >&2; "+overflow)...)
			p.awaitLine("ready")

			require.NoError(t, unix.SetNonblock(int(shared.Fd()), true))
			shared.Close()
			p.stdin.Close()
			eventually(t, "the lock is released", func() bool { return len(other.inspect(name).Holders) == 0 })

			got, err := io.ReadAll(reader)
			require.NoError(t, err)
			if n := strings.Count(string(got), "\x00"); n != 86_000 {
				t.Errorf("read %d bytes of the command's output, want 86000", n)
			}
			p.awaitExit(0)
		},
		"the reader leaves": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, relayed(name, "exec yes")...)
			p.awaitLine("y")
			p.stdout.file.Close()
			p.awaitExit(128+int(syscall.SIGPIPE), "")
		},
		"the disk is full": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, redirected(relayed(name, "echo backup"), ">/dev/full")...).
				awaitExit(125, "output is lost", "no space left")
		},
		"lost output fails a job": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, redirected(job(name, "5m", "echo backup"), ">/dev/full")...).
				awaitExit(125, "output is lost", "no space left")
			wantRetry(t, other.endpoint, name)
		},
		"so does a reader that leaves before the last write": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, job(name, "5m", "echo ready; read line; echo backup")...)
			p.awaitLine("ready")
			p.stdout.file.Close()
			p.stdin.Close()
			p.awaitExit(125, "output is lost", "broken pipe")
			wantRetry(t, other.endpoint, name)
		},
		"and one that hangs": func(t *testing.T, name string) {
			startProcess(t, other.endpoint, job(name, "3s", overflow)...).awaitExit(123, gaveUp, "output is lost")
			wantRetry(t, other.endpoint, name)
		},
		"a job waits for a slow reader": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, job(name, "5m", "echo $$; "+overflow)...)
			pid := p.pid()
			eventually(t, "the command ends", func() bool { return gone(pid) })
			outlastSilence()
			wantRest(t, p, 86_000)
			p.awaitExit(0, "")
		},
		"a daemon keeps the pipe": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, relayed(name, "setsid sh -c 'echo $$; exec sleep 1000' & read line")...)
			daemon := p.pid()
			defer syscall.Kill(daemon, syscall.SIGKILL)
			_, _ = io.WriteString(p.stdin, "\n")
			p.awaitExit(0, "a daemon must redirect")
		},
		"a signal ends the wait for the reader": func(t *testing.T, name string) {
			p := startProcess(t, other.endpoint, relayed(name, "echo $$; exec head -c 100000 /dev/zero")...)
			pid := p.pid()
			eventually(t, "the command ends, or waits for the reader", func() bool { return gone(pid) || stat(pid)[0] == "S" })
			p.signal(syscall.SIGTERM)
			p.await("end", p.ended)
			if p.cmd.ProcessState.Success() {
				t.Error("exit code 0, although nobody has read the output")
			}
		},
		"no relay without a limit on silence": func(t *testing.T, name string) {
			args := []string{"fencelock", "lock", "--max-duration=5m", name, "--", "test", "-c", "/dev/stdout"}
			startProcess(t, other.endpoint, redirected(args, ">/dev/null")...).awaitExit(0, "")
		},
	})
}

func TestSilenceOnATerminal(t *testing.T) {
	_, other := startMember(t)
	runTogether(t, other, map[string]func(*testing.T, string){
		"output is progress": func(t *testing.T, name string) {
			script := `test -t 1 && test /dev/stdout -ef /dev/stdin && test /dev/stderr -ef /dev/stdin && ` +
				chatter + `; echo end; sleep 1000`
			term := startOnTerminal(t, other.endpoint, limited(name, script)...)
			term.awaitText("................end")
			term.awaitText("gave it up")
			term.awaitExit(123)
		},
		"so is output by name": func(t *testing.T, name string) {
			startOnTerminal(t, other.endpoint, limited(name, chatter+" >/dev/stderr")...).awaitExit(0)
		},
		"stopped output is silence": func(t *testing.T, name string) {
			term := startOnTerminal(t, other.endpoint, limited(name, "echo ready; while sleep 0.25; do printf .; done")...)
			term.awaitText("ready")
			term.types("\x13") // Ctrl-S
			eventually(t, "the lock is given up", func() bool { return len(other.inspect(name).Holders) == 0 })
			term.types("\x11") // Ctrl-Q
			term.awaitExit(123)
		},
		"job control": func(t *testing.T, name string) {
			term := startBash(t, other.endpoint)
			term.types("fencelock lock --max-silence 5m " + name + " -- " + talking + " 2>/dev/null\n")
			term.awaitText("ready")
			term.types(ctrlZ)
			term.awaitText("Stopped")
			term.types("fg; echo code $?.\n")
			term.types("one\n")
			term.awaitText("got one")
			term.types(ctrlD)
			term.awaitText("code 0.")
		},
		// fencelock forwards SIGWINCH to a command that does not have the terminal. That does not ask the command to end.
		"a new size does not interrupt a job": func(t *testing.T, name string) {
			script := `trap "exit 0" WINCH; echo ready; while sleep 0.1; do :; done`
			args := []string{"fencelock", "once", name, "--tick=2026-01-05T00:00:00Z", "--", "sh", "-c", script}
			term := startOnTerminal(t, other.endpoint, redirected(args, "</dev/null")...)
			term.awaitText("ready")
			term.resize(100)
			term.awaitExit(0)
		},
	})
}

func (term *terminal) resize(columns uint16) {
	term.t.Helper()
	conn, err := term.keys.SyscallConn()
	require.NoError(term.t, err)
	require.NoError(term.t, conn.Control(func(fd uintptr) {
		err = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: columns})
	}))
	require.NoError(term.t, err)
}

// Output is progress for every lock of a set. At the limit, all of them stay held until the command has stopped.
func TestLimitOfSeveralLocks(t *testing.T) {
	_, other := startMember(t)
	script := "trap 'echo stopping; read _; exit' TERM; " + chatter + "; echo; sleep 600 & wait"
	p := startProcess(t, other.endpoint, "fencelock", "lock", "--ttl", "5m", "--max-silence", silence.String(), "x", "y",
		"--", "sh", "-c", script)
	p.awaitLine(strings.Repeat(".", 16))
	p.awaitLine("stopping")
	other.wantLocked("x")
	other.wantLocked("y")

	p.stdin.Close()
	p.awaitExit(123, `fencelock: locks ["x" "y"]: `, gaveUp)
	other.wantFree("x")
	other.wantFree("y")
}
