package s3fence

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
	"github.com/fencelock/fencelock/fencing/internal/retry"
)

// version is the result of a Get. If there is no object, it is marked as deleted and has
// no ETag.
type version struct {
	mark
	data []byte
	etag string
}

// operation is one call of an Object's method.
type operation struct {
	label    string // describes the operation in errors
	seq      fencing.Sequencer
	verified bool // whether the token may raise the fence

	holder   memory.Holder
	recalled memory.Position // the last position that the holder saw before this operation

	// An operation that does not write puts back the existing data, if it puts anything.
	writes  bool
	deletes bool
	data    []byte
}

// run performs op, and returns the version that it replaced.
func (o *Object) run(ctx context.Context, op operation) (version, error) {
	found, err := o.inTurn(ctx, &op)
	if err != nil {
		return version{}, fmt.Errorf("%s %s: %w", op.label, o.config.Key, err)
	}
	if deletedNothing := op.deletes && found.Deleted; op.writes && !deletedNothing {
		fencing.Progress(ctx)
		fencing.ReportProgress(op.seq)
	}
	return found, nil
}

func (o *Object) inTurn(ctx context.Context, op *operation) (version, error) {
	if err := op.seq.CheckGuard(o.config.Guard); err != nil {
		return version{}, err
	}
	if ctx.Err() != nil {
		return version{}, context.Cause(ctx)
	}

	select {
	case o.turn <- struct{}{}:
		defer func() { <-o.turn }()
	case <-ctx.Done():
		return version{}, context.Cause(ctx)
	}

	op.holder = memory.Holder{Place: o.place, Sequencer: op.seq}
	var err error
	if op.recalled, err = op.holder.Recall(); err != nil {
		return version{}, err
	}
	return o.replace(ctx, op)
}

// replace replaces the current version with op's, using a put that is conditional on the current
// ETag. ETags never repeat, so once the object has changed, no earlier put can be applied any more;
// the marks of later versions show whether it was applied.
func (o *Object) replace(ctx context.Context, op *operation) (version, error) {
	found, err := o.look(ctx)
	if err != nil {
		return version{}, err
	}

	pacer := retry.Pacer{Limit: retryLimit}
	for put, failures := newPut(), 0; ; {
		if err := o.admit(ctx, op, found); err != nil {
			return version{}, err
		}
		if !op.writes && o.settled && found.Token == op.seq.Token {
			op.holder.Remember(found.position())
			return found, nil
		}

		data, next := op.over(found, put)
		data, err := closeScalar(data)
		if err != nil && (op.writes || !found.Token.Valid()) { // data that already has a fence must stay readable
			return version{}, err
		}
		if err := o.tryConditions(ctx); err != nil { // only before the first put
			return version{}, err
		}
		lost := o.config.Store.Put(ctx, o.config.Key, appendMark(data, next), found.etag)
		if lost == nil {
			o.settled = true
			op.holder.Remember(next.position())
			return found, nil
		}

		now, err := o.look(ctx)
		if err != nil {
			now = found
		}
		o.settled = now.etag != found.etag
		switch {
		case !o.settled: // retry the put; at most one attempt can be applied
			failures++
			if !pause(ctx, failures) {
				return version{}, op.unknown(lost, err)
			}
		case op.writes && now.has(put):
			op.holder.Remember(next.position())
			return found, nil
		case op.writes && !now.has(found.Puts[0]):
			return version{}, op.unknown(lost, errors.New("the object was written too often since, or has gone back"))
		case !pacer.Wait(ctx): // another put came first, so this one will never be applied
			return version{}, overtaken(ctx)
		default: // read again, since the object may have changed during the pause
			failures = 0
			if now, err = o.look(ctx); err != nil {
				return version{}, err
			}
		}
		found = now
	}
}

// retryLimit is how long an operation keeps retrying while it conflicts with other writers.
const retryLimit = 10 * time.Second

// overtaken returns the error for an operation that has given up retrying. The operation has written nothing.
func overtaken(ctx context.Context) error {
	return fmt.Errorf("%w: %w", fencing.ErrUnavailable, cmp.Or(context.Cause(ctx), errors.New("other writers keep coming first")))
}

// newPut returns a random put number that is unique even across clones of this machine.
func newPut() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])
}

// look reads the current object.
func (o *Object) look(ctx context.Context) (version, error) {
	object, etag, err := o.config.Store.Get(ctx, o.config.Key)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return version{mark: mark{Deleted: true}}, nil
	case err != nil:
		return version{}, fmt.Errorf("%w: %w", fencing.ErrUnavailable, err)
	case etag == "":
		return version{}, errors.New("the store returns no ETag")
	}

	data, m, ok := cutMark(object)
	if !ok && o.config.Adopt {
		return version{data: object, etag: etag}, nil
	}
	if !ok {
		return version{}, ErrUnmarked
	}
	return version{mark: m, data: cutClosing(data), etag: etag}, nil
}

// admit compares op's token with the fence of the version that op would replace.
func (o *Object) admit(ctx context.Context, op *operation, found version) error {
	if found.Token.Valid() && found.Guard != guardDigest(op.seq.Lock) {
		return fmt.Errorf("%w: the object's fence belongs to a lock other than %q", fencing.ErrWrongGuard, op.seq.Lock)
	}
	if found.Token > op.seq.Token {
		return &fencing.StaleError{Guard: op.seq.Lock, Token: op.seq.Token, Highest: found.Token}
	}
	if err := op.holder.Check(op.recalled, found.position()); err != nil {
		return err
	}

	if found.Token == op.seq.Token || op.verified || o.config.Verify == nil {
		return nil
	}
	if err := o.config.Verify(ctx, op.seq); err != nil {
		return fmt.Errorf("verify %s: %w", op.seq, err)
	}
	op.verified = true
	return nil
}

// over returns the data and the mark that replace found.
func (op *operation) over(found version, put uint64) ([]byte, mark) {
	if !op.writes {
		return found.data, found.next(op.seq, found.Deleted, put)
	}
	return op.data, found.next(op.seq, op.deletes, put)
}

// unknown is the error of an operation whose put failed but may have been applied, or may
// still be.
func (op *operation) unknown(lost, then error) error {
	kind := fencing.ErrUncertain
	if !op.writes {
		kind = fencing.ErrUnavailable
	}
	if then == nil {
		return fmt.Errorf("%w: %w", kind, lost)
	}
	return fmt.Errorf("%w: %w; then: %v", kind, lost, then)
}

// pause waits before a put is repeated, longer each time. It returns false after the
// sixth failure, and when ctx ends.
//
// The pauses add up to between three and five seconds, and the last is longer than a second, because some stores,
// such as Cloudflare R2, take only one write a second to a key. The jitter keeps one writer from always coming first.
func pause(ctx context.Context, failures int) bool {
	if failures > 5 {
		return false
	}

	least := 50 * time.Millisecond << failures
	select {
	case <-time.After(least + mathrand.N(least/2)):
		return true
	case <-ctx.Done():
		return false
	}
}
