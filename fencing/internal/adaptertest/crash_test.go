package adaptertest

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/internal/test/objection"
)

// folder is a fence made of two files. It is correct only for a single process, which
// is enough for a crash test.
type folder struct {
	dir       string
	step      func(string)
	dataFirst bool // the data is visible before the fence is raised
	inPlace   bool // files are written in place: a crash can leave half a file
	stuck     bool // a dead process's leftovers block the next one
	noSteps   bool // does not report its steps
}

func (f folder) Do(_ context.Context, op fencingtest.Op) (string, error) {
	if f.noSteps {
		f.step = func(string) {}
	}
	if err := op.Sequencer.CheckGuard(op.Guard); err != nil {
		return "", err
	}

	text, err := os.ReadFile(filepath.Join(f.dir, "fence"))
	now, _ := strconv.ParseInt(string(text), 10, 64)
	highest := fencing.Token(now)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	if op.Sequencer.Token < highest {
		return "", &fencing.StaleError{Guard: op.Guard, Token: op.Sequencer.Token, Highest: highest}
	}

	raise := func() error { return f.put("fence", op.Sequencer.Token.String()) }
	change := func() error { return f.apply(op) }
	steps := []func() error{raise, change}
	if f.dataFirst {
		steps = []func() error{change, raise}
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return "", err
		}
	}

	data, err := os.ReadFile(filepath.Join(f.dir, op.Key))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return string(data), err
}

func (f folder) apply(op fencingtest.Op) error {
	switch op.Kind {
	case fencingtest.Write:
		return f.put(op.Key, op.Value)
	case fencingtest.Delete:
		f.step("remove " + op.Key)
		return os.RemoveAll(filepath.Join(f.dir, op.Key))
	}
	return nil
}

func (f folder) put(name, text string) error {
	file := filepath.Join(f.dir, name)
	flags := os.O_WRONLY | os.O_CREATE | os.O_TRUNC
	if f.stuck {
		flags |= os.O_EXCL
	}

	if f.inPlace {
		f.step("write " + name)
		if err := os.WriteFile(file, []byte(text[:1]), 0o600); err != nil {
			return err
		}
		f.step("write the rest of " + name)
		return os.WriteFile(file, []byte(text), 0o600)
	}

	f.step("write a new " + name)
	next, err := os.OpenFile(file+".new", flags, 0o600)
	if err != nil {
		return err
	}
	_, err = next.WriteString(text)
	if err := errors.Join(err, next.Close()); err != nil {
		return err
	}

	f.step("rename " + name)
	return os.Rename(file+".new", file)
}

func TestCrash(t *testing.T) {
	open := func(f folder) CrashHarness {
		return CrashHarness{Open: func(_ testing.TB, dir string, step func(string)) fencingtest.Resource {
			f.dir, f.step = dir, step
			return f
		}}
	}

	t.Run("right", func(t *testing.T) { Crash(t, open(folder{})) })
	for name, wrong := range map[string]folder{
		"data first": {dataFirst: true},
		"in place":   {inPlace: true},
		"stuck":      {stuck: true},
		"no steps":   {noSteps: true},
	} {
		t.Run(name, func(t *testing.T) {
			if os.Getenv(crashVariable) != "" {
				Crash(t, open(wrong))
			}

			texts := objection.Collect(t, func(tb testing.TB) {
				crash{TB: tb, harness: open(wrong), kind: fencingtest.Write, used: true}.killAtEachStep()
			})
			if len(texts) == 0 {
				t.Error("no objection")
			} else {
				t.Logf("objects: %s", texts[0])
			}
		})
	}
}
