package filefence_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
)

func seq(token fencing.Token) fencing.Sequencer {
	return fencing.Sequencer{Lock: "reports/daily", Token: token}
}

func newFile(t *testing.T, cfg filefence.Config) *filefence.File {
	t.Helper()
	if cfg.Path == "" {
		cfg.Path = filepath.Join(t.TempDir(), "report")
	}
	f, err := filefence.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func mustWrite(t *testing.T, f *filefence.File, token fencing.Token, text string) {
	t.Helper()
	if err := f.Write(t.Context(), seq(token), []byte(text)); err != nil {
		t.Fatal(err)
	}
}

func wantText(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("%s holds %q, %v, want %q", path, got, err, want)
	}
}

func TestConfigIsChecked(t *testing.T) {
	for name, cfg := range map[string]filefence.Config{
		"no path":            {},
		"a directory":        {Path: "reports/"},
		"this directory":     {Path: "."},
		"a side file":        {Path: "report.fence"},
		"a fence taken over": {Path: "report.fence.taking"},
		"setuid":             {Path: "report", Mode: fs.ModeSetuid | 0o755},
	} {
		if _, err := filefence.New(cfg); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// Without Config.Guard the first holder's lock guards the file, even for callers that
// name another lock.
func TestFirstUseBindsTheGuard(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	mustWrite(t, newFile(t, filefence.Config{Path: path}), 7, "x")

	other := fencing.Sequencer{Lock: "reports/weekly", Token: 99}
	for name, cfg := range map[string]filefence.Config{
		"no guard":    {Path: path},
		"their guard": {Path: path, Guard: other.Lock},
	} {
		if err := newFile(t, cfg).Write(t.Context(), other, nil); !errors.Is(err, fencing.ErrWrongGuard) {
			t.Errorf("%s: got %v, want ErrWrongGuard", name, err)
		}
	}
	wantText(t, path, "x")
}

func TestReadOfNothingClaimsTheFence(t *testing.T) {
	f := newFile(t, filefence.Config{})
	if _, err := f.Read(t.Context(), seq(34)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want fs.ErrNotExist", err)
	}
	if err := f.Append(t.Context(), seq(33), []byte("late")); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
}

// A missing directory is not a missing file: no fence was claimed.
func TestMissingFolder(t *testing.T) {
	f := newFile(t, filefence.Config{Path: filepath.Join(t.TempDir(), "no", "report")})
	if _, err := f.Read(t.Context(), seq(34)); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want an error that is not fs.ErrNotExist", err)
	}
}

func TestAppend(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	f := newFile(t, filefence.Config{Path: path})
	for _, text := range []string{"a", "bc", ""} {
		if err := f.Append(t.Context(), seq(1), []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	wantText(t, path, "abc")
}

func TestModes(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil { // in a group-writable directory, the side file would be group-writable too
		t.Fatal(err)
	}
	path := filepath.Join(dir, "report")
	mode := func(path string) fs.FileMode {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Mode()
	}

	f := newFile(t, filefence.Config{Path: path, Mode: 0o640})
	mustWrite(t, f, 1, "x")
	if got, side := mode(path), mode(path+".fence"); got != 0o640 || side != 0o640 {
		t.Errorf("created: file %v, side file %v, want both 0640", got, side)
	}

	if err := os.Chmod(path, 0o604); err != nil {
		t.Fatal(err)
	}
	mustWrite(t, f, 2, "y")
	if err := f.Append(t.Context(), seq(3), []byte("z")); err != nil {
		t.Fatal(err)
	}
	if got, side := mode(path), mode(path+".fence"); got != 0o604 || side != 0o640 {
		t.Errorf("replaced: file %v, side file %v, want 0604 and 0640", got, side)
	}
}

// Only whole files are fenced: a rename would replace anything else with a file.
func TestOtherThanFiles(t *testing.T) {
	f := newFile(t, filefence.Config{Path: t.TempDir()})
	for name, operate := range map[string]func() error{
		"read":   func() error { _, err := f.Read(t.Context(), seq(1)); return err },
		"write":  func() error { return f.Write(t.Context(), seq(1), nil) },
		"append": func() error { return f.Append(t.Context(), seq(1), nil) },
		"delete": func() error { return f.Delete(t.Context(), seq(1)) },
	} {
		if err := operate(); err == nil || !strings.Contains(err.Error(), "no regular file") {
			t.Errorf("%s of a directory: got %v, want it refused", name, err)
		}
	}
}

// The order is guaranteed: slow work happens before locking, and the fence is on disk
// before the data is renamed into place.
func TestSteps(t *testing.T) {
	f := newFile(t, filefence.Config{})
	var steps []string
	f.OnStep(func(name string) { steps = append(steps, name) })
	prepare := func(name string) []string { return []string{"create " + name, "fill " + name, "sync " + name} }
	prepared := slices.Concat(prepare(".side"), prepare(".data"))
	change := []string{"rename .data", "sync the directory"}

	for _, c := range []struct {
		token fencing.Token
		want  []string
	}{
		{1, slices.Concat(prepared, []string{"link the side file", "sync the directory"}, change)},
		{1, slices.Concat(prepare(".data"), []string{"lock the side file"}, change)},
		{2, slices.Concat(prepared, []string{"lock the side file", "rename .side", "sync the directory"}, change)},
	} {
		steps = nil
		mustWrite(t, f, c.token, "x")
		if !slices.Equal(steps, c.want) {
			t.Errorf("token %v: got steps %q, want %q", c.token, steps, c.want)
		}
	}
}

// Another File cannot know that the fence is on the disk: its writer may have died
// before it synced the directory.
func TestFenceIsSyncedByWhoeverFindsIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	mustWrite(t, newFile(t, filefence.Config{Path: path}), 1, "x")

	var steps []string
	f := newFile(t, filefence.Config{Path: path})
	f.OnStep(func(name string) { steps = append(steps, name) })

	for range 2 {
		if err := f.Advance(t.Context(), seq(1)); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"lock the side file", "sync the directory", "lock the side file"}; !slices.Equal(steps, want) {
		t.Errorf("got steps %q, want %q", steps, want)
	}
}

func TestUnsyncedChangeIsUncertain(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "directory")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	f := newFile(t, filefence.Config{Path: filepath.Join(dir, "report")})
	mustWrite(t, f, 1, "old")

	for name, operate := range map[string]func() error{
		"write":  func() error { return f.Write(t.Context(), seq(1), []byte("new")) },
		"delete": func() error { return f.Delete(t.Context(), seq(1)) },
	} {
		f.OnStep(func(step string) {
			if step == "sync the directory" {
				if err := os.Rename(dir, dir+".away"); err != nil {
					t.Fatal(err)
				}
			}
		})

		if err := operate(); !errors.Is(err, fencing.ErrUncertain) {
			t.Errorf("%s: got %v, want ErrUncertain", name, err)
		}

		if err := os.Rename(dir+".away", dir); err != nil {
			t.Fatal(err)
		}
		f.OnStep(func(string) {})
		mustWrite(t, f, 1, "old")
	}
}

// If raising the fence fails midway, the data is unchanged.
func TestFenceThatCannotBeSyncedWritesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "directory")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "report")
	f := newFile(t, filefence.Config{Path: path})
	mustWrite(t, f, 1, "old")

	f.OnStep(func(step string) {
		if step == "sync the directory" {
			if err := os.Rename(dir, dir+".away"); err != nil {
				t.Fatal(err)
			}
		}
	})

	if err := f.Write(t.Context(), seq(2), []byte("new")); err == nil || errors.Is(err, fencing.ErrUncertain) {
		t.Errorf("got %v, want an error other than ErrUncertain", err)
	}

	if err := os.Rename(dir+".away", dir); err != nil {
		t.Fatal(err)
	}
	wantText(t, path, "old")

	// The failed sync does not count, so the next operation repeats it.
	wantSync(t, f, 2)
}

// Operations run one at a time, across Files and within one. A waiter can give up.
func TestWaitingEndsWithTheContext(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	inside, resume := make(chan struct{}), make(chan struct{})
	slow := newFile(t, filefence.Config{Path: path})
	slow.OnStep(func(step string) {
		if step == "rename .data" {
			close(inside)
			<-resume
		}
	})

	done := make(chan error)
	go func() { done <- slow.Write(t.Context(), seq(1), []byte("slow")) }()
	<-inside

	for name, f := range map[string]*filefence.File{"same File": slow, "another": newFile(t, filefence.Config{Path: path})} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if err := f.Write(ctx, seq(2), nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: got %v, want DeadlineExceeded", name, err)
		}
		cancel()
	}

	waits := make(chan error)
	go func() { waits <- newFile(t, filefence.Config{Path: path}).Write(t.Context(), seq(2), []byte("waited")) }()
	close(resume)
	if err := errors.Join(<-done, <-waits); err != nil {
		t.Error(err)
	}
	wantText(t, path, "waited")
}

// The new side file is locked before it is moved into place.
func TestNobodyGetsInBetweenSteps(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	f, other := newFile(t, filefence.Config{Path: path}), newFile(t, filefence.Config{Path: path})
	mustWrite(t, f, 1, "x")

	under := 0 // steps under the lock
	f.OnStep(func(step string) {
		if step == "lock the side file" {
			under = 1
			return
		}
		if under == 0 {
			return
		}

		under++
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, err := other.Read(ctx, seq(3)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("before %q: got %v, want DeadlineExceeded", step, err)
		}
	})

	mustWrite(t, f, 2, "y")
	if under != 5 {
		t.Errorf("looked at %d steps under the lock, want 4", under-1)
	}
}

// The side file is replaced between open and lock, so the locked file is no longer the
// fence.
func TestSideFileIsReplacedWhileWaiting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	late, newer := newFile(t, filefence.Config{Path: path}), newFile(t, filefence.Config{Path: path})
	mustWrite(t, late, 1, "x")
	overtake := sync.OnceFunc(func() { mustWrite(t, newer, 2, "newer") })
	late.OnStep(func(step string) {
		if step == "lock the side file" {
			overtake()
		}
	})

	if err := late.Write(t.Context(), seq(1), []byte("late")); !errors.Is(err, fencing.ErrStale) {
		t.Errorf("got %v, want ErrStale", err)
	}
	wantText(t, path, "newer")
}

// If the context ends while Verify runs, the operation changes nothing.
func TestVerifyOutlastsTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	path := filepath.Join(t.TempDir(), "report")
	f := newFile(t, filefence.Config{Path: path, Verify: func(context.Context, fencing.Sequencer) error { cancel(); return nil }})
	if err := f.Write(ctx, seq(9), []byte("x")); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want Canceled", err)
	}
	wantOnly(t, filepath.Dir(path))
}

// Having synced one fence says nothing about a fence that another process has put in its place.
func TestEachNewFenceIsSynced(t *testing.T) {
	cfg := filefence.Config{Path: filepath.Join(t.TempDir(), "report")}
	f, other := newFile(t, cfg), newFile(t, cfg)
	for _, token := range []fencing.Token{1, 2} {
		mustWrite(t, other, token, "x")
		wantSync(t, f, token)
	}
}

// wantSync checks that f syncs the directory when it advances the fence to token.
func wantSync(t *testing.T, f *filefence.File, token fencing.Token) {
	t.Helper()
	var steps []string
	f.OnStep(func(name string) { steps = append(steps, name) })

	if err := f.Advance(t.Context(), seq(token)); err != nil || !slices.Contains(steps, "sync the directory") {
		t.Errorf("token %v: got %v after the steps %q, want a sync of the directory", token, err, steps)
	}
}

func TestCanceledOperationsFreeTheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFile(t, filefence.Config{})
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for range 30 { // Each has an even chance of getting its turn before it notices the cancellation.
			_ = f.Advance(canceled, seq(1))
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if err := f.Advance(ctx, seq(1)); err != nil {
			t.Errorf("the next operation: got %v, want nil", err)
		}
	})
}
