//go:build linux

package supervisor_test

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	// silence is the limit of these tests. It leaves time for a pause of the machine.
	silence = 3 * time.Second

	// chatter is a script that prints dots for longer than silence.
	chatter = "for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16; do printf .; sleep 0.25; done"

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

// outlast returns when a command that was just heard of would have been killed for its silence.
func outlast() { <-time.After(silence * 3 / 2) }

// together runs subtests at the same time, however few tests may run in parallel: they only wait. Each has a lock of its own.
func together(t *testing.T, o other, tests map[string]func(t *testing.T, name string)) {
	var running sync.WaitGroup
	for name, test := range tests {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				name := strings.ReplaceAll(name, " ", "-")
				test(t, name)
				other{o.Client, t, o.endpoint}.isFree(name)
			})
		})
	}
	running.Wait()
}

func TestLimits(t *testing.T) {
	_, other := newMember(t)
	together(t, other, map[string]func(*testing.T, string){
		"a silent group is killed": func(t *testing.T, name string) {
			p := start(t, other.endpoint, limited(name, `trap "exit 0" TERM; echo $FENCELOCK_SEQUENCER; sleep 1000 & echo $!; wait`)...)
			seq, err := fencing.ParseSequencer(p.line())
			require.NoError(t, err)
			child := p.pid()
			next, err := other.Lock(other.context(), name)
			require.NoError(t, err)
			if !gone(child) {
				t.Errorf("process %d lives on beside the next holder", child)
			}
			p.ends(123, gaveUp, "--max-silence")
			if err := other.Check(t.Context(), seq); !errors.Is(err, client.ErrStale) {
				t.Errorf("Check(%v) = %v, want %v", seq, err, client.ErrStale)
			}
			require.NoError(t, next.Unlock(t.Context()))
		},
		"the reason is recorded": func(t *testing.T, name string) {
			p := start(t, other.endpoint, limited(name, `echo $FENCELOCK_SEQUENCER; exec sleep 1000`)...)
			seq, err := fencing.ParseSequencer(p.line())
			require.NoError(t, err)
			p.ends(123, gaveUp)
			if err := other.Check(t.Context(), seq); !strings.Contains(fmt.Sprint(err), gaveUp) {
				t.Errorf("Check(%v) = %v, want it to say %q", seq, err, gaveUp)
			}
		},
		"the work is stopped first": func(t *testing.T, name string) {
			holders := make(chan int, 1)
			core.Of(other).BeforeGiveUp.Store(new(func() {
				info, _ := other.Inspect(t.Context(), name)
				holders <- len(info.Holders)
			}))
			_, err := other.Acquire(t.Context(), client.Request{Names: []string{name}, MaxDuration: silence})
			require.NoError(t, err)
			eventually(t, "the lock is given up", func() bool { return len(other.inspect(name).Holders) == 0 })
			if len(holders) == 0 || <-holders != 1 {
				t.Error("BeforeGiveUp was not called while the claim existed")
			}
		},
		"standard output is progress": func(t *testing.T, name string) {
			start(t, other.endpoint, redirected(limited(name, chatter), ">/dev/null")...).ends(0, "")
		},
		"standard error is progress": func(t *testing.T, name string) {
			start(t, other.endpoint, limited(name, "exec >&2; "+chatter)...).ends(0, "................")
		},
		"writes of other processes are not": func(t *testing.T, name string) {
			log := filepath.Join(t.TempDir(), "log")
			start(t, other.endpoint, "sh", "-c", "while sleep 0.25; do echo other; done >>"+log)
			script := "while sleep 0.5; do fencelock kv put " + name + " key value; done >/dev/null"
			start(t, other.endpoint, redirected(limited(name, script), ">>"+log)...).ends(123, gaveUp)
		},
		"a slow reader is not silence": func(t *testing.T, name string) {
			p := start(t, other.endpoint, limited(name, "echo ready; exec dd if=/dev/zero bs=100000 count=10 2>/dev/null")...)
			p.expect("ready")
			const reads, size = 16, 2048 // less than a pipe holds, in more than the limit
			for range reads {
				<-time.After(silence / 10)
				_, err := io.CopyN(io.Discard, p.stdout.reader, size)
				require.NoError(t, err)
			}
			wantRest(t, p, 1_000_000-reads*size)
			p.ends(0, "")
		},
		"a stalled reader is": func(t *testing.T, name string) {
			start(t, other.endpoint, limited(name, "exec yes")...).ends(123, gaveUp)
		},
		"the rest of the output waits for its reader without the lock": func(t *testing.T, name string) {
			p := start(t, other.endpoint, limited(name, "echo ready; head -c 66000 /dev/zero; head -c 20000 /dev/zero")...)
			p.expect("ready")
			eventually(t, "the lock is released", func() bool { return len(other.inspect(name).Holders) == 0 })
			outlast()
			wantRest(t, p, 86_000)
			p.ends(0, "")
		},
		"neither output nor its reader extends the duration": func(t *testing.T, name string) {
			p := start(t, other.endpoint, "fencelock", "lock", "--max-silence=1m", "--max-duration=2s", name, "--", "yes")
			p.ends(123, "after holding it for 2s", "--max-duration")
		},
		"the duration without a command": func(t *testing.T, name string) {
			start(t, other.endpoint, "fencelock", "lock", "--max-duration=1s", name).ends(123, "after holding it for 1s")
		},
		"a command that ends past its limit has not succeeded": func(t *testing.T, name string) {
			p := start(t, other.endpoint, limited(name, "echo $$; read line; echo late")...)
			pid := p.pid()
			p.signal(syscall.SIGSTOP)
			outlast()
			_, _ = io.WriteString(p.stdin, "\n")
			eventually(t, "the command ends", func() bool { return gone(pid) })
			p.signal(syscall.SIGCONT)
			p.ends(123, gaveUp)
		},
	})
}

// wantRest reads the output of a process to its end.
func wantRest(t *testing.T, p *process, bytes int64) {
	t.Helper()
	require.NoError(t, p.stdout.file.SetReadDeadline(time.Now().Add(testTime)))
	if n, err := io.Copy(io.Discard, p.stdout.reader); n != bytes || err != nil {
		t.Errorf("read %d bytes and %v, want %d", n, err, bytes)
	}
}

func TestRelay(t *testing.T) {
	_, other := newMember(t)
	relayed := func(name, script string) []string {
		return []string{"fencelock", "lock", "--max-silence=5m", name, "--", "sh", "-c", script}
	}
	together(t, other, map[string]func(*testing.T, string){
		"order": func(t *testing.T, name string) {
			log := filepath.Join(t.TempDir(), "log")
			script := `i=0; while [ $i -lt 2000 ]; do echo out $i; printf 'err\0\r\377' >&2; i=$((i+1)); done`
			start(t, other.endpoint, redirected(relayed(name, script), ">"+log+" 2>&1")...).ends(0, "")
			want, err := exec.Command("sh", "-c", script).CombinedOutput()
			require.NoError(t, err)
			if got := require.File(t, log); !strings.HasSuffix(got, string(want)) { // a note on the wait may come first
				t.Errorf("the file has %d bytes, which differ from the %d that the command writes", len(got), len(want))
			}
		},
		"the reader leaves": func(t *testing.T, name string) {
			p := start(t, other.endpoint, relayed(name, "exec yes")...)
			p.expect("y")
			p.stdout.file.Close()
			p.ends(128+int(syscall.SIGPIPE), "")
		},
		"the disk is full": func(t *testing.T, name string) {
			start(t, other.endpoint, redirected(relayed(name, "echo backup"), ">/dev/full")...).ends(125, "output is lost", "no space left")
		},
		"a full disk does not undo the success of a job": func(t *testing.T, name string) {
			args := []string{"fencelock", "once", name, "--tick=2026-01-05T00:00:00Z", "--max-silence=5m", "--", "echo", "done"}
			start(t, other.endpoint, redirected(args, ">/dev/full")...).ends(0, "output is lost", "no space left")
			start(t, other.endpoint, args...).ends(0, "is skipped", "succeeded")
		},
		"a daemon keeps the pipe": func(t *testing.T, name string) {
			p := start(t, other.endpoint, relayed(name, "setsid sh -c 'echo $$; exec sleep 1000' & read line")...)
			daemon := p.pid()
			defer syscall.Kill(daemon, syscall.SIGKILL)
			_, _ = io.WriteString(p.stdin, "\n")
			p.ends(0, "")
		},
		"a signal ends the wait for the reader": func(t *testing.T, name string) {
			p := start(t, other.endpoint, relayed(name, "echo $$; exec head -c 100000 /dev/zero")...)
			pid := p.pid()
			eventually(t, "the command ends, or waits for the reader", func() bool { return gone(pid) || stat(pid)[0] == "S" })
			p.signal(syscall.SIGTERM)
			p.await("end", p.ended)
			if p.cmd.ProcessState.Success() {
				t.Error("exit code 0, although nobody has read the output")
			}
		},
		"no relay without a limit on silence": func(t *testing.T, name string) {
			args := []string{"fencelock", "lock", "--max-duration=5m", name, "--", "test", "-f", "/dev/stdout"}
			start(t, other.endpoint, redirected(args, ">"+filepath.Join(t.TempDir(), "log"))...).ends(0, "")
		},
	})
}

func TestSilenceOnATerminal(t *testing.T) {
	_, other := newMember(t)
	together(t, other, map[string]func(*testing.T, string){
		"output is progress": func(t *testing.T, name string) {
			script := `test -t 1 && test /dev/stdout -ef /dev/stdin && test /dev/stderr -ef /dev/stdin && ` + chatter + `; echo end; sleep 1000`
			term := onTerminal(t, other.endpoint, limited(name, script)...)
			term.shows("................end")
			term.shows("gave it up")
			term.ends(123)
		},
		"stopped output is silence": func(t *testing.T, name string) {
			term := onTerminal(t, other.endpoint, limited(name, "echo ready; while sleep 0.25; do printf .; done")...)
			term.shows("ready")
			term.types("\x13") // Ctrl-S
			eventually(t, "the lock is given up", func() bool { return len(other.inspect(name).Holders) == 0 })
			term.types("\x11") // Ctrl-Q
			term.ends(123)
		},
		"job control": func(t *testing.T, name string) {
			term := bash(t, other.endpoint)
			term.types("fencelock lock --max-silence 5m " + name + " -- " + talking + " 2>/dev/null\n")
			term.shows("ready")
			term.types(ctrlZ)
			term.shows("Stopped")
			term.types("fg; echo code $?.\n")
			term.types("one\n")
			term.shows("got one")
			term.types(ctrlD)
			term.shows("code 0.")
		},
		// fencelock forwards SIGWINCH to a command that does not have the terminal. That does not ask the command to end.
		"a new size does not interrupt a job": func(t *testing.T, name string) {
			script := `trap "exit 0" WINCH; echo ready; while sleep 0.1; do :; done`
			args := []string{"fencelock", "once", name, "--tick=2026-01-05T00:00:00Z", "--", "sh", "-c", script}
			term := onTerminal(t, other.endpoint, redirected(args, "</dev/null")...)
			term.shows("ready")
			term.resize(100)
			term.ends(0)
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
