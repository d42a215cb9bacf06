//go:build unix

package demo

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/fencelock/fencelock/internal/test/link"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// testTimeout limits the wait for a worker to stop or to exit. Both normally take seconds.
const testTimeout = 45 * time.Second

var program string // fencelock, built by TestMain

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "fencelock-test-")
	if err != nil {
		panic(err)
	}

	program = filepath.Join(dir, "fencelock")
	if err := link.Fencelock(program); err != nil {
		panic(err)
	}

	code := m.Run()
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

// demoCommand returns the demo as a user would start it, with its directory below dir.
func demoCommand(dir string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, append([]string{"demo"}, args...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	cmd.Stderr = os.Stderr // says why a demo has failed
	return cmd
}

// wantEmpty checks that the demo has removed its directory.
func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the demo left %v, %v", left, err)
	}
}

func TestText(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out, err := demoCommand(dir).Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	lines := strings.Split(string(out), "\n")
	if len(lines) > 34 {
		t.Errorf("%d lines, want no more than a screen has", len(lines))
	}
	for _, line := range lines {
		if n := utf8.RuneCountInString(line); n > 80 {
			t.Errorf("%d columns, want 80 at most: %s", n, line)
		}
	}

	want := regexp.MustCompile(`(?s)LOST  lock alone  .* is 110 instead of 130: B's 20 is gone\n` +
		`  KEPT  lock and fence .* is 130.*\n  LOST  lock alone .* is 120 instead of 130: A's 10 is gone\n  KEPT .*` +
		`With a lock alone\n.*A writes 110: B's 20 is gone\n.*With a lock and fence\n.*A writes 110 with token \d+: REFUSED`)
	if !want.Match(out) {
		t.Errorf("got\n%s\nwant what %s matches", out, want)
	}
	wantEmpty(t, dir)
}

func TestCheckNamesTheRunThatWentWrong(t *testing.T) {
	for want, spoil := range map[string]func(*Report){
		"": func(*Report) {},
		"late-writer, fenced: an update was lost":                                  func(r *Report) { r.Cases[1].UpdateLost = true },
		"crossing, fenced: the late write":                                         func(r *Report) { r.Cases[3].StaleWrite = Accepted },
		"crossing, fenced: the late write of worker A was refused by a fence at 9": func(r *Report) { r.Cases[3].Highest = 9 },
		"late-writer, unfenced: nothing":                                           func(r *Report) { r.Cases[0].UpdateLost = false },
		"crossing, unfenced: token 2 of worker B":                                  func(r *Report) { r.Cases[2].Tokens.B = 2 },
		"3 runs finished": func(r *Report) { r.Cases = r.Cases[:3] },
	} {
		report := Report{Members: 3}
		for _, s := range scenarios() {
			r := Result{Case: s.name, Fenced: s.fenced, Tokens: Tokens{A: 2, B: 3}, StaleWrite: Accepted, UpdateLost: !s.fenced}
			if s.fenced {
				r.StaleWrite, r.Highest = Refused, 3
			}
			report.Cases = append(report.Cases, r)
		}

		spoil(&report)
		got := ""
		if err := report.Check(); err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// pollTicks returns ticks for polling a condition outside of this process. The channel is closed after testTimeout.
func pollTicks(t *testing.T) <-chan time.Time {
	ticker := time.NewTicker(10 * time.Millisecond)
	end := time.After(testTimeout)
	ticks := make(chan time.Time)

	go func() {
		defer close(ticks)
		defer ticker.Stop()
		for {
			select {
			case now := <-ticker.C:
				select {
				case ticks <- now:
				case <-t.Context().Done():
					return
				}
			case <-end:
				return
			}
		}
	}()
	return ticks
}

// awaitStoppedWorker waits until the demo has a stopped worker, and returns its process ID.
func awaitStoppedWorker(t *testing.T, demo *exec.Cmd) int {
	t.Helper()
	for range pollTicks(t) {
		all, _ := filepath.Glob("/proc/[0-9]*/stat")
		for _, file := range all {
			stat, _ := os.ReadFile(file)
			pid, rest, _ := bytes.Cut(stat, []byte(" "))
			if bytes.Contains(rest, fmt.Appendf(nil, ") T %d ", demo.Process.Pid)) {
				n, _ := strconv.Atoi(string(pid))
				return n
			}
		}
	}
	t.Fatal("the demo stopped nobody")
	return 0
}

func awaitExit(t *testing.T, pid int) {
	t.Helper()
	for range pollTicks(t) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil || bytes.Contains(stat, []byte(") Z ")) { // a zombie has exited, but has not been reaped yet
			return
		}
	}
	t.Errorf("worker %d is left", pid)
}

func TestInterruptedDemoLeavesNothing(t *testing.T) {
	skip.UnlessLinux(t, "/proc")
	t.Parallel()
	dir := t.TempDir()
	cmd := demoCommand(dir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	worker := awaitStoppedWorker(t, cmd)
	_ = cmd.Process.Signal(os.Interrupt)
	_ = cmd.Wait()

	if cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("got %v, want exit code 1", cmd.ProcessState)
	}
	awaitExit(t, worker)
	wantEmpty(t, dir)
}

func TestReaderOfTheOutputExits(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cmd := demoCommand(dir)

	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	_ = out.Close()
	_ = cmd.Wait()

	if cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("got %v, want exit code 1", cmd.ProcessState)
	}
	wantEmpty(t, dir)
}

// A stopped worker cannot notice that the demo has died, so the kernel has to end it.
func TestKilledDemoLeavesNoWorker(t *testing.T) {
	skip.UnlessLinux(t, "/proc")
	t.Parallel()
	cmd := demoCommand(t.TempDir())
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	worker := awaitStoppedWorker(t, cmd)
	_ = cmd.Process.Signal(syscall.SIGKILL)
	_ = cmd.Wait()
	awaitExit(t, worker)
}
