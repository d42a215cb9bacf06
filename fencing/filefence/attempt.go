package filefence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// The pause between two attempts to lock the side file grows from the first value to the
// second. A goroutine blocked in flock(2) could not return when its context ends.
const (
	shortestWait = time.Millisecond
	longestWait  = 32 * time.Millisecond
)

// takeoverDelay is how long to wait for the lock before taking it over. What is done under the
// lock, renaming files and syncing the directory, takes milliseconds.
const takeoverDelay = 2 * time.Second

// errRetry means that the prepared files are gone or have become useless, because
// somebody has taken over or has changed the file.
var errRetry = errors.New("prepare again")

// attempt is one attempt of an operation: what it has prepared, and the lock on the side
// file.
type attempt struct {
	*File
	workspace
	record fencing.Sequencer // what the side file says; zero if there is none yet
	side   *os.File          // locked
	source *os.File          // the file that an append has copied; nil if there was none
}

// release unlocks the side file and removes prepared files that were not used.
func (a *attempt) release() {
	for _, f := range []*os.File{a.side, a.source} {
		if f != nil {
			f.Close()
		}
	}
	a.workspace.clear()
}

// precheck compares seq with the current fence. If seq would raise the fence, precheck calls Verify
// and prepares a new side file.
func (a *attempt) precheck(ctx context.Context, seq fencing.Sequencer) error {
	if err := a.read(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := a.compare(seq); err != nil || seq.Token == a.record.Token {
		return err
	}
	if a.config.Verify != nil {
		if err := a.config.Verify(ctx, seq); err != nil {
			return fmt.Errorf("verify %s: %w", seq, err)
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.prepareSide(seq)
}

// read reads the side file. It is always complete, because it is replaced, never changed.
func (a *attempt) read() error {
	side, err := os.Open(a.sidePath())
	if err != nil {
		return err
	}
	defer side.Close()
	return a.readFrom(side)
}

func (a *attempt) readFrom(side *os.File) error {
	text, err := io.ReadAll(io.LimitReader(side, maxRecord))
	if err != nil {
		return err
	}
	if a.record, err = decode(string(text)); err != nil {
		return fmt.Errorf("%s: %w", a.sidePath(), err)
	}
	return nil
}

func (a *attempt) compare(seq fencing.Sequencer) error {
	if a.record != (fencing.Sequencer{}) {
		if err := seq.CheckGuard(a.record.Lock); err != nil {
			return err
		}
	}
	if seq.Token < a.record.Token {
		return &fencing.StaleError{Guard: seq.Lock, Token: seq.Token, Highest: a.record.Token}
	}
	return nil
}

// lock locks the side file, or takes over from a process that has held the lock for too
// long.
func (a *attempt) lock(ctx context.Context, seq fencing.Sequencer) error {
	start := time.Now()
	for wait := shortestWait; ; wait = min(2*wait, longestWait) {
		done, err := a.tryLock(seq)
		if err == nil && !done && time.Since(start) > a.takeoverDelay {
			done, err = a.takeOver(seq)
		}
		if err != nil || done {
			return err
		}
		pause := time.NewTimer(wait)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return fmt.Errorf("wait for the lock of %s: %w", a.sidePath(), context.Cause(ctx))
		}
	}
}

// tryLock locks the side file if nobody else has, and reads it. If there is no side file,
// it creates one from the prepared file.
func (a *attempt) tryLock(seq fencing.Sequencer) (done bool, err error) {
	side, err := os.OpenFile(a.sidePath(), os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return a.create(seq)
	} else if err != nil {
		return false, err
	}
	defer func() {
		if !done {
			side.Close()
		}
	}()
	a.step("lock the side file")
	if locked, err := tryFlock(side); err != nil || !locked {
		return false, err
	}
	// Stop everybody who is about to take over. Somebody may have done so already: look
	// for them first, and then check whether the side file is still the one that was
	// locked.
	if err := a.stopOthers(); err != nil {
		return false, err
	}
	if current, err := isAt(side, a.sidePath()); err != nil || !current {
		return false, err
	}
	a.side = side
	return true, a.readFrom(side)
}

// create puts the side file in place if there is none.
func (a *attempt) create(seq fencing.Sequencer) (done bool, err error) {
	if a.prepared[newSide] == nil {
		return false, errRetry // it existed before
	}
	a.step("link the side file")
	switch err := os.Link(a.at(newSide), a.sidePath()); {
	case errors.Is(err, fs.ErrExist):
		return false, nil // somebody else was faster: lock that one
	case errors.Is(err, fs.ErrNotExist):
		return false, errRetry
	case err != nil:
		return false, fmt.Errorf("create the fence: %w", err)
	}
	a.side = a.prepared[newSide]
	a.record = seq
	delete(a.prepared, newSide)
	os.Remove(a.at(newSide)) // remove its other name
	a.clearDead()
	return true, nil
}

// clearDead removes what dead processes have left behind.
func (a *attempt) clearDead() {
	_ = a.clearOthers(false) // if this fails, the next operation that raises the fence does it
}

// takeOver takes the lock from a process that does not release it, perhaps because it is
// stopped. All that a process does under the lock is rename what it has prepared. Once
// that is removed, it can do nothing.
//
// Two operations may take over at once, or one may take over while another gets the lock.
// Each announces itself before it looks for others, so at least one finds the other and
// removes its side file. Whoever remains reads the fence afterwards, and that decides.
func (a *attempt) takeOver(seq fencing.Sequencer) (done bool, err error) {
	if a.prepared[newSide] == nil { // the same token needs a new side file too, for the lock on it
		if err := a.prepareSide(seq); err != nil {
			return false, err
		}
	}
	defer os.Remove(a.path + takingSuffix)
	defer os.Remove(a.taking())
	if err := a.announce(); err != nil {
		return false, err
	}
	if err := errors.Join(a.stopOthers(), a.clearOthers(true)); errors.Is(err, errRetry) {
		return false, errRetry
	} else if err != nil {
		return false, fmt.Errorf("take over from a process that does not unlock %s: %w", a.sidePath(), err)
	}
	if err := a.read(); err != nil {
		return false, err
	}
	if err := a.compare(seq); err != nil {
		return false, err
	}
	return true, a.raise(a.taking(), seq)
}

// admit compares seq with the fence, which is now locked, and raises the fence if seq's
// token is higher. When it returns nil, the fence is on disk with seq's token.
func (a *attempt) admit(seq fencing.Sequencer) error {
	if err := a.compare(seq); err != nil {
		return err
	}
	if seq.Token > a.record.Token {
		if err := a.raise(a.at(newSide), seq); err != nil {
			return err
		}
		a.clearDead()
	}
	return a.syncFence()
}

// raise replaces the side file with the prepared one. That one was locked before it got
// the name, so nobody gets in between.
func (a *attempt) raise(prepared string, seq fencing.Sequencer) error {
	a.step("rename .side")
	side, err := a.put(newSide, prepared, a.sidePath())
	if err != nil {
		return err
	}
	if a.side != nil {
		a.side.Close()
	}
	a.side = side
	a.record = seq
	return nil
}

// syncFence makes sure that the fence is on disk. The process that renamed it may have died
// before it synced the directory, so each File syncs it once for each record.
func (a *attempt) syncFence() error {
	state := a.path + "\n" + encode(a.record)
	if a.durable == state {
		return nil
	}
	if err := a.syncDir(); err != nil {
		return fmt.Errorf("raise the fence: %w", err)
	}
	a.durable = state
	return nil
}

// isAt reports whether f, which was opened as path, is still the file with that name.
func isAt(f *os.File, path string) (bool, error) {
	mine, err := f.Stat()
	if err != nil {
		return false, err
	}
	there, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && os.SameFile(mine, there), err
}

// sideMode allows everybody who may use the file to use its fence.
func (a *attempt) sideMode() fs.FileMode {
	if info, err := os.Stat(a.path); err == nil {
		return info.Mode().Perm() | 0o600
	}
	return a.config.Mode | 0o600
}

func (a *attempt) sidePath() string { return a.path + sideSuffix }
