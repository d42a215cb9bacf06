package s3fence

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/fencelock/fencelock/fencing"
)

// Config configures a fenced object. Store, Key and Guard are required.
type Config struct {
	// Store is the bucket with the object. For [NewLarge], it must be a Bucket.
	Store Store

	// Key is the object's key. The object need not exist. Keys that begin with Key and
	// ".fence." are reserved for this package.
	Key string

	// Guard is the lock that guards the object. The first operation records it in the
	// fence, which refuses the holders of all other locks from then on.
	Guard string

	// Adopt accepts an object without a fence and gives it one. Otherwise, such an object causes
	// ErrUnmarked. Set Adopt to fence an existing object, and unset it after the first operation:
	// while it is set, the removal of the fence by another program goes unnoticed.
	Adopt bool

	// Verify is called with each token that would raise the fence; if it returns an error, the token
	// is refused and nothing changes. The client's Check method can be used here. Without Verify,
	// every token is accepted; see the package comment.
	Verify func(ctx context.Context, seq fencing.Sequencer) error
}

// Object is a fenced object. It is safe for concurrent use: one operation runs at a time,
// and the others wait as long as their contexts allow. A holder should do all its work
// through one Object; see the package comment.
//
// In addition to the errors that each method describes, methods return
// *fencing.StaleError if a newer holder has used the object, fencing.ErrMissing,
// ErrMalformed, ErrWrongGuard or ErrFenceLost, the error that Verify returned, ErrUnmarked,
// ErrUnsafeStore, and fencing.ErrUnavailable with the store's error. After any error
// except fencing.ErrUncertain, the data is unchanged.
type Object struct {
	config Config
	place  string        // see placeOf
	turn   chan struct{} // holds one element while an operation runs

	// The fields below belong to the operation that has the turn.

	tried   bool // the store honors both conditions
	settled bool // no earlier put can be applied any more
}

// New returns the object at cfg.Key, without sending anything.
func New(cfg Config) (*Object, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("s3fence: %w", err)
	}
	return &Object{config: cfg, place: placeOf(cfg), turn: make(chan struct{}, 1)}, nil
}

func (c Config) validate() error {
	if c.Store == nil {
		return errors.New("no Store")
	}
	if c.Key == "" {
		return errors.New("no Key")
	}
	return fencing.CheckName(c.Guard)
}

// Read returns the object's data. If there is none, it returns fs.ErrNotExist, but still
// claims the fence.
func (o *Object) Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error) {
	found, err := o.run(ctx, operation{label: "read", seq: seq})
	if err == nil && found.Deleted {
		err = fmt.Errorf("read %s: %w", o.config.Key, fs.ErrNotExist)
	}
	return found.data, err
}

// Write replaces the object's data, or creates the object. It returns
// fencing.ErrUncertain if it cannot tell whether it did. It refuses YAML whose
// meaning the fence would change; see the package comment.
func (o *Object) Write(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	_, err := o.run(ctx, operation{label: "write", seq: seq, writes: true, data: data})
	return err
}

// Delete removes the data and keeps the fence: an object that consists of blank lines
// remains. It returns fs.ErrNotExist if there is no data, and fencing.ErrUncertain in the
// same case as Write.
func (o *Object) Delete(ctx context.Context, seq fencing.Sequencer) error {
	found, err := o.run(ctx, operation{label: "delete", seq: seq, writes: true, deletes: true})
	if err == nil && found.Deleted {
		err = fmt.Errorf("delete %s: %w", o.config.Key, fs.ErrNotExist)
	}
	return err
}

// Advance claims the fence and leaves the data alone. Once it returns, no older holder
// can read or write here. Every other operation has the same effect.
func (o *Object) Advance(ctx context.Context, seq fencing.Sequencer) error {
	_, err := o.run(ctx, operation{label: "advance the fence of", seq: seq})
	return err
}
