package kvimport

import (
	"bytes"
	"fmt"
	"io"
	"os"
)

// spoolMemory is how many bytes a spool keeps in memory. A smaller import needs no temporary directory.
const spoolMemory = 1 << 20

// spool stores bytes that are first written, and then read. It moves them to a temporary file once they exceed spoolMemory.
type spool struct {
	size    int64
	pending []byte
	file    *os.File
	named   bool // the file still has to be removed
}

// append adds p to the end of the spool.
func (s *spool) append(p []byte) error {
	s.pending = append(s.pending, p...)
	s.size += int64(len(p))
	if len(s.pending) <= spoolMemory {
		return nil
	}
	return s.flush()
}

func (s *spool) flush() (err error) {
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "fencelock-import-"); err != nil {
			return explainTemp(err)
		}
		s.named = os.Remove(s.file.Name()) != nil // except on Windows, even a killed process then leaves no records behind
	}

	if _, err := s.file.Write(s.pending); err != nil {
		return explainTemp(err)
	}
	s.pending = s.pending[:0]
	return nil
}

func explainTemp(err error) error {
	return fmt.Errorf("keep the input in a temporary file: %w; set TMPDIR to a directory that has room for it", err)
}

// finish returns a reader of the spool, to which nothing may be added afterwards.
func (s *spool) finish() (io.ReaderAt, error) {
	if s.file == nil {
		return bytes.NewReader(s.pending), nil
	}
	return s.file, s.flush()
}

func (s *spool) close() {
	if s.file != nil {
		_ = s.file.Close() // its content is no longer needed
	}
	if s.named {
		_ = os.Remove(s.file.Name())
	}
}
