//go:build unix

package filefence_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
)

const stopVariable = "FILEFENCE_TEST_STOP"

// A holder is stopped (SIGSTOP) under the lock. The next one gets through in seconds,
// and when the first one resumes, it changes nothing.
func TestStoppedProcess(t *testing.T) {
	if path := os.Getenv(stopVariable); path != "" {
		f := newFile(t, filefence.Config{Path: path})
		f.OnStep(func(step string) {
			if step == "rename .data" {
				fmt.Println("writing")
				_, _ = io.Copy(io.Discard, os.Stdin)
			}
		})
		fmt.Println(errors.Is(f.Write(t.Context(), seq(1), []byte("stopped")), fencing.ErrStale))
		return
	}

	t.Parallel()
	path := filepath.Join(t.TempDir(), "report")
	holder := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	holder.Env = append(holder.Environ(), stopVariable+"="+path)
	holder.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // or it is woken when the test's group is orphaned
	resume, inErr := holder.StdinPipe()
	pipe, outErr := holder.StdoutPipe()
	if err := errors.Join(inErr, outErr, holder.Start()); err != nil {
		t.Fatal(err)
	}

	out := bufio.NewReader(pipe)
	if line, err := out.ReadString('\n'); err != nil || line != "writing\n" {
		t.Fatalf("the holder says %q, %v", line, err)
	}
	if err := holder.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := newFile(t, filefence.Config{Path: path}).Write(ctx, seq(2), []byte("next")); err != nil {
		t.Errorf("the next holder: %v", err)
	}

	if err := errors.Join(resume.Close(), holder.Process.Signal(syscall.SIGCONT)); err != nil {
		t.Fatal(err)
	}
	if line, err := out.ReadString('\n'); err != nil || line != "true\n" {
		t.Errorf("refused as stale: %q, %v, want true", line, err)
	}
	_ = holder.Wait()
	wantText(t, path, "next")
	wantOnly(t, filepath.Dir(path), "report", "report.fence")
}

var operations = map[string]func(*filefence.File, fencing.Token) error{
	"write": func(f *filefence.File, n fencing.Token) error {
		return f.Write(context.Background(), seq(n), []byte("old"))
	},
	"append": func(f *filefence.File, n fencing.Token) error {
		return f.Append(context.Background(), seq(n), []byte("old"))
	},
	"delete": func(f *filefence.File, n fencing.Token) error { return f.Delete(context.Background(), seq(n)) },
	"read": func(f *filefence.File, n fencing.Token) error {
		_, err := f.Read(context.Background(), seq(n))
		return err
	},
	"advance": func(f *filefence.File, n fencing.Token) error { return f.Advance(context.Background(), seq(n)) },
}

// No matter at which step a holder is stopped, the next holder can work, and nothing that the
// first one does later has any effect.
func TestStoppedAtAnyStep(t *testing.T) {
	for name, operate := range operations {
		for _, before := range []fencing.Token{0, 32, 33} { // the fence is missing, must be raised, or is already high enough
			t.Run(fmt.Sprintf("%s, fence at %v", name, before), func(t *testing.T) {
				t.Parallel()
				for at := 1; stopAt(t, operate, before, at); at++ {
				}
			})
		}
	}
}

// stopAt stops an operation before the given step. It returns false if the operation has fewer steps.
func stopAt(t *testing.T, operate func(*filefence.File, fencing.Token) error, before fencing.Token, at int) bool {
	path := filepath.Join(t.TempDir(), "report")
	first, next := newFile(t, filefence.Config{Path: path}), newFile(t, filefence.Config{Path: path})
	next.SetTakeoverDelay(20 * time.Millisecond)
	if before > 0 {
		mustWrite(t, first, before, "before")
	} else if err := os.WriteFile(path, []byte("before"), 0o600); err != nil {
		t.Fatal(err)
	}

	var n int
	var name string
	stopped, wake := make(chan struct{}), make(chan struct{})
	first.OnStep(func(step string) {
		n++
		if n == at {
			name = step
			close(stopped)
			<-wake
		}
	})

	done := make(chan error, 1)
	go func() { done <- operate(first, 33) }()
	select {
	case <-stopped:
	case <-done:
		return false
	}

	mustWrite(t, next, 34, "next")
	close(wake)
	// An operation that was stopped before its last sync has already made its change, so it may succeed.
	if err := <-done; !errors.Is(err, fencing.ErrStale) && name != "sync the directory" {
		t.Errorf("stopped before %q: got %v, want ErrStale", name, err)
	}

	wantText(t, path, "next")
	wantFence(t, path, 34)
	mustWrite(t, next, 34, "again")
	wantOnly(t, filepath.Dir(path), "report", "report.fence")
	return true
}

// Just before a takeover, the holder unlocks after all and a newer one works. The fence
// does not move backwards.
func TestTakingOverTooLate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	cfg := filefence.Config{Path: path}
	slow, late, newest := newFile(t, cfg), newFile(t, cfg), newFile(t, cfg)
	late.SetTakeoverDelay(0)
	mustWrite(t, slow, 1, "x")

	inside, resume, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	pause := sync.OnceFunc(func() { close(inside); <-resume })
	slow.OnStep(func(step string) {
		if step == "rename .data" {
			pause()
		}
	})
	go func() { done <- slow.Write(t.Context(), seq(1), []byte("slow")) }()
	<-inside

	overtake := sync.OnceFunc(func() {
		close(resume)
		if err := <-done; err != nil {
			t.Errorf("the slow holder, whom nobody has overtaken yet: %v", err)
		}
		mustWrite(t, newest, 3, "newest")
	})
	late.OnStep(func(step string) {
		if step == "rename .side" {
			overtake()
		}
	})

	if err := late.Write(t.Context(), seq(2), []byte("late")); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
	wantText(t, path, "newest")
	wantFence(t, path, 3)
	wantOnly(t, filepath.Dir(path), "report", "report.fence")
}

func wantFence(t *testing.T, path string, token fencing.Token) {
	t.Helper()
	want := filefence.Encode(seq(token))
	if got, err := os.ReadFile(path + ".fence"); err != nil || !strings.HasPrefix(string(got), want) {
		t.Errorf("the side file holds %q, %v, want %q", got, err, want)
	}
}
