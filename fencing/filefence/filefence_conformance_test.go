package filefence_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/fencing/internal/adaptertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// kind says how a folder uses filefence.
type kind struct {
	appends bool // a value is the last line of its file
	apart   bool // every operation reopens the file, so that only the flock keeps them apart
	hasty   bool // a contended lock is always taken over
}

// folder is a resource with one file per key.
type folder struct {
	kind
	dir     string
	verify  fencingtest.Verify
	step    func(string)
	guard   string      // if set, overrides the guard of all files
	spoiled atomic.Bool // the directory cannot be synced after the next rename

	mu    sync.Mutex
	files map[string]*filefence.File
}

func (f *folder) open(op fencingtest.Op) (*filefence.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	name := url.PathEscape(op.Guard) + " " + op.Key
	if file := f.files[name]; file != nil && !f.apart {
		return file, nil
	}

	file, err := filefence.New(filefence.Config{Path: filepath.Join(f.dir, name), Guard: cmp.Or(f.guard, op.Guard), Verify: f.verify})
	if err == nil {
		f.files[name] = file
		file.OnStep(f.step)
		if f.hasty {
			file.SetTakeoverDelay(0)
		}
	}
	return file, err
}

func (f *folder) Do(ctx context.Context, op fencingtest.Op) (value string, err error) {
	file, err := f.open(op)
	if err != nil {
		return "", err
	}

	if f.spoiled.Swap(false) {
		file.OnStep(func(step string) {
			if step == "rename .data" {
				_ = os.Rename(f.dir, f.dir+".away")
			}
		})
		defer file.OnStep(f.step)
		defer os.Rename(f.dir+".away", f.dir)
	}

	switch op.Kind {
	case fencingtest.Read:
		var data []byte
		data, err = file.Read(ctx, op.Sequencer)
		value = string(data[bytes.LastIndexByte(data, '\n')+1:])
	case fencingtest.Write:
		if f.appends {
			err = file.Append(ctx, op.Sequencer, []byte("\n"+op.Value))
		} else {
			err = file.Write(ctx, op.Sequencer, []byte(op.Value))
		}
	case fencingtest.Delete:
		err = file.Delete(ctx, op.Sequencer)
	case fencingtest.Advance:
		err = file.Advance(ctx, op.Sequencer)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return value, err
}

func newFolder(dir string, kind kind, verify fencingtest.Verify, step func(string)) *folder {
	return &folder{kind: kind, dir: dir, verify: verify, step: step, files: map[string]*filefence.File{}}
}

func TestConformance(t *testing.T) {
	for name, kind := range map[string]kind{
		"write":               {},
		"append":              {appends: true},
		"files opened anew":   {apart: true},
		"appends opened anew": {apart: true, appends: true},
		"taking over":         {apart: true, appends: true, hasty: true},
	} {
		t.Run(name, func(t *testing.T) {
			fencingtest.Run(t, fencingtest.Harness{
				Open: func(t testing.TB, verify fencingtest.Verify) fencingtest.Resource {
					return newFolder(t.TempDir(), kind, verify, func(string) {})
				},
				Reopen: func(_ testing.TB, r fencingtest.Resource) fencingtest.Resource {
					old := r.(*folder)
					return newFolder(old.dir, old.kind, old.verify, old.step)
				},

				BackUp: func(t testing.TB, r fencingtest.Resource) func() {
					dir, backup := r.(*folder).dir, t.TempDir()
					require.NoError(t, os.CopyFS(backup, os.DirFS(dir)))
					return func() { require.NoError(t, errors.Join(os.RemoveAll(dir), os.Rename(backup, dir))) }
				},
				SpoilAnswer: func(_ testing.TB, r fencingtest.Resource) { r.(*folder).spoiled.Store(true) },
				Misconfigure: func(_ testing.TB, r fencingtest.Resource, lock string) fencingtest.Resource {
					stranger := newFolder(r.(*folder).dir, kind, nil, func(string) {})
					stranger.guard = lock
					return stranger
				},

				Without: map[fencingtest.Capability]string{
					fencingtest.Texts:    "it takes a fencing.Sequencer",
					fencingtest.ManyKeys: "each file has a fence of its own",
				},
			})
		})
	}
}

func TestCrash(t *testing.T) {
	for name, kind := range map[string]kind{"write": {}, "append": {appends: true}} {
		t.Run(name, func(t *testing.T) {
			adaptertest.Crash(t, adaptertest.CrashHarness{
				Open: func(_ testing.TB, dir string, step func(string)) fencingtest.Resource {
					return newFolder(dir, kind, nil, step)
				},
			})
		})
	}
}
