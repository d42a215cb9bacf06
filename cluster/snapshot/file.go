package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/fencelock/fencelock/cluster/internal/staging"
)

// ErrDamaged means that the file is not a snapshot, or is incomplete or damaged. Use
// another one.
var ErrDamaged = errors.New("not a complete snapshot")

const (
	magic     = 0xED0CDAED // bbolt's magic number, in its first page
	magicAt   = 16         // after the page's header
	sectorLen = 512        // the size of a database is a multiple of this
)

// checkSum reads a snapshot file and compares it with the SHA-256 at its end. It returns
// that checksum and the size of the database before it.
func checkSum(ctx context.Context, path string) (sum string, size int64, err error) {
	info, err := os.Stat(path) // stat first, because opening a pipe would block
	switch {
	case err != nil:
		return "", 0, err
	case !info.Mode().IsRegular():
		return "", 0, fmt.Errorf(`%s: %w: it is not a file; "snapshot save --from-dir" turns a member's directory into one`,
			path, ErrDamaged)
	}

	f, err := os.Open(path)
	if err != nil {
		return "", 0, err
	}
	defer func() { _ = f.Close() }()

	if err := checkHead(f); err != nil {
		return "", 0, fmt.Errorf("%s: %w", path, err)
	}
	size = info.Size() - sha256.Size
	if size%sectorLen != 0 {
		return "", 0, fmt.Errorf(`%s: %w: its size of %d bytes leaves no room for a checksum; `+
			`it was truncated, or copied from a member's directory instead of taken with "snapshot save --from-dir"`,
			path, ErrDamaged, info.Size())
	}

	sum, err = compareSum(ctx, f, size)
	if err != nil {
		return "", 0, fmt.Errorf("%s: %w", path, err)
	}
	return sum, size, nil
}

func checkHead(f *os.File) error {
	var head [magicAt + 4]byte
	_, err := f.ReadAt(head[:], 0)
	if errors.Is(err, io.EOF) || (err == nil && binary.NativeEndian.Uint32(head[magicAt:]) != magic) {
		return fmt.Errorf("%w: it does not look like an etcd database", ErrDamaged)
	}
	return err
}

func compareSum(ctx context.Context, f *os.File, size int64) (string, error) {
	h := sha256.New()
	if _, err := io.Copy(h, interruptible{ctx, io.NewSectionReader(f, 0, size)}); err != nil {
		return "", err
	}

	want := make([]byte, sha256.Size)
	if _, err := f.ReadAt(want, size); err != nil {
		return "", err
	}
	if got := h.Sum(nil); !bytes.Equal(got, want) {
		return "", fmt.Errorf("%w: its SHA-256 is %x, but the stored checksum is %x: it was changed or truncated", ErrDamaged, got, want)
	}
	return hex.EncodeToString(want), nil
}

// interruptible is a reader that fails when ctx ends.
type interruptible struct {
	ctx context.Context
	io.Reader
}

func (r interruptible) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(p)
}

// view calls read with a transaction of the database at path. bbolt panics if pages are
// invalid; view returns that as an error.
func view(path string, read func(*bbolt.Tx) error) (err error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: staging.LockWait})
	if errors.Is(err, fs.ErrPermission) {
		return err
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %w", path, ErrDamaged, err)
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %w: %v", path, ErrDamaged, p) // the database stays open, because its locks are held
			return
		}
		err = errors.Join(err, db.Close())
	}()

	return db.View(func(tx *bbolt.Tx) error {
		if info, err := os.Stat(path); err != nil || tx.Size() > info.Size() {
			return errors.Join(err, fmt.Errorf("%s: %w: its database is larger than the file", path, ErrDamaged))
		}
		if tx.Bucket(schema.Key.Name()) == nil || tx.Bucket(schema.Meta.Name()) == nil {
			return fmt.Errorf("%s: %w: it is a database, but not etcd's", path, ErrDamaged)
		}
		return read(tx)
	})
}

// checkPages runs bbolt's consistency check, and returns its first error.
func checkPages(tx *bbolt.Tx) error {
	var first error
	for err := range tx.Check() { // drain the channel, or a goroutine is leaked
		if first == nil {
			first = err
		}
	}
	if first != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, first)
	}
	return nil
}
