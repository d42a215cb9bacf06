package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Stream writes a member's snapshot to w, and needs no disk. Unlike [Save], it verifies only the checksum,
// and only after everything has been written: if it fails, the caller must discard the output.
// The error matches [ErrSource] only if nothing was written, so that another member can be tried.
func Stream(ctx context.Context, member *clientv3.Client, w io.Writer) error {
	sum := &trailerSum{hash: sha256.New()}
	err := receive(ctx, member, io.MultiWriter(sum, w), nil)
	switch {
	case err != nil && len(sum.tail) == 0:
		return fmt.Errorf("stream snapshot: %w", err)
	case err != nil:
		return fmt.Errorf("stream snapshot: %v; the output is incomplete, so discard it", err)
	case !bytes.Equal(sum.hash.Sum(nil), sum.tail):
		return fmt.Errorf("stream snapshot: %w: the checksum does not match, so discard the output", ErrDamaged)
	}
	return nil
}

// trailerSum hashes what is written to it, except for the checksum at the end, which it keeps in tail.
type trailerSum struct {
	hash hash.Hash
	tail []byte
}

func (s *trailerSum) Write(p []byte) (int, error) {
	s.tail = append(s.tail, p...)
	body := max(0, len(s.tail)-sha256.Size)
	s.hash.Write(s.tail[:body])
	s.tail = s.tail[:copy(s.tail, s.tail[body:])]
	return len(p), nil
}
