package s3fence

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
	"github.com/fencelock/fencelock/fencing/internal/retry"
)

// Large is fenced data that is too large to be read and written back, or whose format
// does not allow blank lines at its end. Each Write stores the data unchanged in an
// object of its own, and that object's key in an [Object] at Config.Key:
//
//	state/db                            the key of the current data, and the fence
//	state/db.fence.data/1234-4TXPK…     data written with token 1234
//
// Large has the same methods as Object, and they return the same errors.
type Large struct {
	bucket  Bucket
	pointer *Object
}

// NewLarge returns the Large whose pointer object is at cfg.Key, without sending anything.
// cfg.Store must be a [Bucket]. Adopt must not be set, because an existing object contains data,
// not a key.
func NewLarge(cfg Config) (*Large, error) {
	bucket, ok := cfg.Store.(Bucket)
	if cfg.Store != nil && !ok {
		return nil, errors.New("s3fence: Store cannot delete and list, as large data needs")
	}
	if cfg.Adopt {
		return nil, errors.New("s3fence: Adopt is not for large data: write it anew, under another key")
	}

	pointer, err := New(cfg)
	if err != nil {
		return nil, err
	}
	return &Large{bucket: bucket, pointer: pointer}, nil
}

// Read returns the data. If there is none, it returns fs.ErrNotExist, but still claims
// the fence.
func (l *Large) Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error) {
	pacer := retry.Pacer{Limit: retryLimit}
	for before := ""; ; {
		name, err := l.pointer.Read(ctx, seq)
		if err != nil {
			return nil, err
		}

		data, _, err := l.bucket.Get(ctx, string(name))
		switch {
		case err == nil:
			return data, nil
		case !errors.Is(err, fs.ErrNotExist):
			return nil, fmt.Errorf("read %s: %w: %w", name, fencing.ErrUnavailable, err)
		case string(name) == before:
			holder := memory.Holder{Place: l.pointer.place, Sequencer: seq}
			return nil, fmt.Errorf("read %s: it names %s, which does not exist: %w", l.pointer.config.Key, name, holder.Lose())
		case !pacer.Wait(ctx):
			return nil, fmt.Errorf("read %s: %w", l.pointer.config.Key, overtaken(ctx))
		}
		before = string(name) // the data was replaced in the meantime, so look again
	}
}

// Write replaces the data.
func (l *Large) Write(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	if err := l.pointer.Advance(ctx, seq); err != nil { // avoid a large upload if the token is stale
		return err
	}

	name, err := l.upload(ctx, seq.Token, data)
	if err != nil {
		return fmt.Errorf("write %s: %w: %w", name, fencing.ErrUnavailable, err)
	}

	found, err := l.pointer.run(ctx, operation{label: "write", seq: seq, writes: true, data: []byte(name)})
	if err != nil {
		return err
	}
	l.remove(ctx, found)
	return nil
}

// upload writes data under a name that has never been used. If the object appears in a listing, the
// upload has succeeded, even if the put returned an error. The listing is of the whole folder, because
// Amazon's directory buckets list only prefixes that end in a slash.
func (l *Large) upload(ctx context.Context, token fencing.Token, data []byte) (name string, err error) {
	name = fmt.Sprintf("%s%v-%s", l.folder(), token, rand.Text())
	for failures := 0; ; {
		if err = l.bucket.Put(ctx, name, data, ""); err == nil {
			return name, nil
		}
		if there, _ := l.bucket.List(ctx, l.folder()); slices.Contains(there, name) {
			return name, nil
		}
		failures++
		if !pause(ctx, failures) {
			return name, err
		}
	}
}

// Delete removes the data and keeps the fence. It returns fs.ErrNotExist if there is no
// data.
func (l *Large) Delete(ctx context.Context, seq fencing.Sequencer) error {
	found, err := l.pointer.run(ctx, operation{label: "delete", seq: seq, writes: true, deletes: true})
	if err != nil {
		return err
	}
	if found.Deleted {
		return fmt.Errorf("delete %s: %w", l.pointer.config.Key, fs.ErrNotExist)
	}
	l.remove(ctx, found)
	return nil
}

// Advance claims the fence and leaves the data alone.
func (l *Large) Advance(ctx context.Context, seq fencing.Sequencer) error {
	return l.pointer.Advance(ctx, seq)
}

// Clean removes data left behind by writers that were overtaken or interrupted. It needs
// no lock: once the fence is above the token in a name, nobody can start to use that data
// any more, however recent it is. The current data is kept.
func (l *Large) Clean(ctx context.Context) error {
	now, err := l.pointer.look(ctx)
	if err != nil {
		return fmt.Errorf("clean up %s: %w", l.folder(), err)
	}

	names, err := l.bucket.List(ctx, l.folder())
	for _, name := range names {
		if token, ok := l.tokenOf(name); ok && token < now.Token && name != string(now.data) {
			err = errors.Join(err, l.bucket.Delete(ctx, name))
		}
	}
	if err != nil {
		return fmt.Errorf("clean up %s: %w", l.folder(), err)
	}
	return nil
}

// remove removes the data that only the replaced version refers to. If it fails, Clean
// does it later.
func (l *Large) remove(ctx context.Context, replaced version) {
	if _, ok := l.tokenOf(string(replaced.data)); ok {
		_ = l.bucket.Delete(ctx, string(replaced.data))
	}
}

func (l *Large) folder() string { return l.pointer.config.Key + ".fence.data/" }

// tokenOf returns the token in the name of a data object, and rejects other names.
func (l *Large) tokenOf(name string) (fencing.Token, bool) {
	rest, inFolder := strings.CutPrefix(name, l.folder())
	number, _, _ := strings.Cut(rest, "-")
	token, err := fencing.ParseToken(number)
	return token, inFolder && err == nil
}
