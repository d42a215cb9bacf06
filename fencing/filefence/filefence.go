package filefence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
	"github.com/fencelock/fencelock/fencing/internal/retry"
)

// Config configures a fenced file. Path is required.
type Config struct {
	// Path is the file's path. The file need not exist, but its directory must. It must
	// not be a symbolic link, though the directories above it may be. Names
	// that end in ".fence" and ".fence.taking" are reserved for the fence.
	Path string

	// Guard is the lock that guards the file. By default, it is the lock of the first
	// sequencer that is used.
	Guard string

	// Mode is the mode of a file that Write or Append creates, whatever the umask; 0 means
	// 0600. Use 0660 for a file that the users of a group share. The side file has at
	// least this mode; see "Several users" in the package comment.
	Mode fs.FileMode

	// Verify is called with each token that would raise the fence; if it returns an error, the token
	// is refused and nothing changes. The client's Check method can be used here. Without Verify,
	// every token is accepted; see the package comment.
	Verify func(ctx context.Context, seq fencing.Sequencer) error
}

// File is a fenced file. It is safe for concurrent use, and several Files, even in
// several processes, may have the same path. One operation runs at a time. The others
// wait as long as their contexts allow, or take over from an operation that is stuck.
// Once an operation is admitted, it runs to completion.
//
// In addition to the errors that each method describes, methods return
// *fencing.StaleError if a newer holder has used the file, fencing.ErrMissing,
// ErrMalformed, ErrWrongGuard or ErrFenceLost, the error that Verify returned, errors.ErrUnsupported
// on a network file system, and wrapped errors of the file system. After any error except
// fencing.ErrUncertain, the file is unchanged.
type File struct {
	config Config
	busy   chan struct{} // holds one element while an operation of this File runs
	step   func(string)  // called before each step that others can see; tests crash the process there

	takeoverDelay time.Duration         // the takeoverDelay constant, except in tests
	network       func(*os.File) string // networkFileSystem, except in tests

	// durable is the fence that this File knows to be on disk. It
	// belongs to the operation that is running.
	durable string
}

// New returns the File at cfg.Path, without accessing the file system.
func New(cfg Config) (*File, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	return &File{
		config:        cfg,
		busy:          make(chan struct{}, 1),
		step:          func(string) {},
		takeoverDelay: takeoverDelay,
		network:       networkFileSystem,
	}, nil
}

func (c Config) withDefaults() Config {
	if c.Mode == 0 {
		c.Mode = 0o600
	}
	return c
}

func (c Config) validate() error {
	if err := supported(); err != nil {
		return fmt.Errorf("fence a file: %w", err)
	}
	if c.Mode != c.Mode.Perm() {
		return fmt.Errorf("mode %v: want permission bits only", c.Mode)
	}
	return checkPath(c.Path)
}

// Read returns the file's contents. If there is no file, it returns fs.ErrNotExist, but
// still claims the fence.
func (f *File) Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error) {
	var file *os.File
	err := f.do(ctx, seq, "read", nothing, func(a *attempt) (err error) {
		file, err = a.openFile()
		return err
	})
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(file)
}

// Write replaces the file's contents, or creates the file. It returns
// fencing.ErrUncertain if the new file is visible but might not survive a power failure.
func (f *File) Write(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	return f.do(ctx, seq, "write", func(a *attempt) error { return a.prepareData(bytes.NewReader(data)) }, (*attempt).replace)
}

// Append adds data to the end of the file, or creates the file. It takes as long as
// writing the whole file, and is as safe: other readers see all of data or none of it. It
// returns fencing.ErrUncertain in the same case as Write.
func (f *File) Append(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	return f.do(ctx, seq, "append to", func(a *attempt) error { return a.prepareAppend(bytes.NewReader(data)) }, (*attempt).replaceCopied)
}

// Delete removes the file and keeps the fence. It returns fs.ErrNotExist if there is no
// file, and fencing.ErrUncertain if the file is gone but might come back after a power
// failure.
func (f *File) Delete(ctx context.Context, seq fencing.Sequencer) error {
	return f.do(ctx, seq, "delete", (*attempt).prepareDelete, (*attempt).remove)
}

// Advance claims the fence and leaves the file alone. Once it returns, no older holder
// can read or write the file through this package. Every other operation has the same
// effect.
func (f *File) Advance(ctx context.Context, seq fencing.Sequencer) error {
	return f.do(ctx, seq, "advance the fence of", nothing, nothing)
}

func nothing(*attempt) error { return nil }

// do runs prepare, locks the file, and runs change if seq is admitted.
func (f *File) do(ctx context.Context, seq fencing.Sequencer, op string, prepare, change func(*attempt) error) error {
	if err := f.run(ctx, seq, prepare, change); err != nil {
		return fmt.Errorf("%s %s: %w", op, f.config.Path, err)
	}
	return nil
}

func (f *File) run(ctx context.Context, seq fencing.Sequencer, prepare, change func(*attempt) error) error {
	guard := f.config.Guard
	if guard == "" {
		guard = seq.Lock // checked against the side file later
	}
	if err := seq.CheckGuard(guard); err != nil {
		return err
	}

	select {
	case f.busy <- struct{}{}:
		defer func() { <-f.busy }()
	case <-ctx.Done():
		return fmt.Errorf("wait for another operation: %w", context.Cause(ctx))
	}

	pacer := retry.Pacer{Limit: retryLimit}
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := f.try(ctx, seq, prepare, change); !errors.Is(err, errRetry) {
			return err
		}
		if !pacer.Wait(ctx) && ctx.Err() == nil {
			return fmt.Errorf("%w: other processes have kept changing the file or its fence for %v", fencing.ErrUnavailable, retryLimit)
		}
	}
}

func (f *File) try(ctx context.Context, seq fencing.Sequencer, prepare, change func(*attempt) error) error {
	place, err := filepath.Abs(f.config.Path)
	if err != nil {
		return notClaimed(err)
	}
	holder := memory.Holder{Place: place, Sequencer: seq}
	recalled, err := holder.Recall()
	if err != nil {
		return err
	}

	dir, name := filepath.Split(f.config.Path)
	root, err := os.OpenRoot(dir + ".")
	if errors.Is(err, fs.ErrNotExist) && recalled.Token.Valid() {
		return holder.Lose()
	} else if err != nil {
		return notClaimed(err)
	}
	defer root.Close()
	if err := f.checkLocal(root); err != nil {
		return notClaimed(err)
	}

	a := &attempt{File: f, workspace: newWorkspace(directory{root}, name), holder: holder, recalled: recalled}
	defer a.release()
	err = a.precheck(ctx, seq)
	if err == nil {
		err = prepare(a)
	}
	if err == nil {
		err = a.lock(ctx, seq)
	}
	if err == nil {
		err = a.admit(seq)
	}
	if err != nil {
		return notClaimed(err)
	}

	err = change(a)
	if a.changed {
		fencing.Progress(ctx)
		fencing.ReportProgress(seq)
	}
	return err
}

// checkLocal refuses a directory on a network file system. Each attempt checks, because one can be mounted at any time.
func (f *File) checkLocal(root *os.Root) error {
	dir, err := root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()

	if name := f.network(dir); name != "" {
		return fmt.Errorf("%w: the file is on %s, where a fence cannot rely on its lock: "+
			"keep the file on a local disk, or the data behind another fence, such as s3fence", errors.ErrUnsupported, name)
	}
	return nil
}

// notClaimed hides fs.ErrNotExist, so that a missing directory is not mistaken for a missing file whose fence was claimed.
func notClaimed(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the fence was not claimed: %v", err)
	}
	return err
}
