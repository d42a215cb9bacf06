package kvimport

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// runBytes is roughly how much memory the entries take that are sorted at once.
const runBytes = 4 << 20

// entry is a record of the input, without its value.
type entry struct {
	kvstore.RecordName
	line         int64
	offset, size int64 // where its value is in the list's values
}

// entryBytes is the size of an entry in memory, without the bytes of its strings.
const entryBytes = 56

func (e entry) String() string { return fmt.Sprintf("the record %.60q of %q", e.Key, e.Lock) }

func (e entry) compare(other entry) int {
	return cmp.Or(strings.Compare(e.Lock, other.Lock), strings.Compare(e.Key, other.Key), cmp.Compare(e.line, other.line))
}

func (e entry) encode() (encoded []byte) {
	for _, n := range []int64{int64(len(e.Lock)), int64(len(e.Key)), e.line, e.offset, e.size} {
		encoded = binary.AppendVarint(encoded, n)
	}
	return append(append(encoded, e.Lock...), e.Key...)
}

// readEntry reads what encode has returned. At the end of r, it returns [io.EOF].
func readEntry(r *bufio.Reader) (e entry, err error) {
	var lockSize, keySize int64
	for _, n := range []*int64{&lockSize, &keySize, &e.line, &e.offset, &e.size} {
		if *n, err = binary.ReadVarint(r); err != nil {
			return entry{}, err
		}
	}

	name := make([]byte, lockSize+keySize)
	_, err = io.ReadFull(r, name)
	e.Lock, e.Key = string(name[:lockSize]), string(name[lockSize:])
	return e, err
}

// List is a valid input. Its entries are stored in sorted runs, which are merged whenever they are read.
type List struct {
	count                  int64
	valueSpool, entrySpool spool
	values, entries        io.ReaderAt
	runEnds                []int64 // where each run ends in entries
}

// Read reads a whole input. lock is the lock of the records that name none, or empty. If the input has a mistake,
// the error is an [*InputError]. The caller must close the list.
func Read(in io.Reader, lock string) (*List, error) {
	l := new(List)
	if err := l.fill(newDecoder(in, lock)); err != nil {
		l.Close()
		return nil, err
	}
	if err := l.checkUnique(); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Len returns the number of records.
func (l *List) Len() int64 { return l.count }

// Close removes the list's temporary files.
func (l *List) Close() {
	l.valueSpool.close()
	l.entrySpool.close()
}

func (l *List) fill(d *decoder) error {
	var run []entry
	size := 0
	err := d.each(func(r record) error {
		l.count++
		run = append(run, entry{RecordName: r.RecordName, line: r.line, offset: l.valueSpool.size, size: int64(len(r.value))})
		size += entryBytes + len(r.Lock) + len(r.Key)
		if size >= runBytes {
			if err := l.addRun(run); err != nil {
				return err
			}
			run, size = run[:0], 0
		}
		return l.valueSpool.append(r.value)
	})
	if err != nil {
		return err
	}
	if err := l.addRun(run); err != nil {
		return err
	}

	if l.values, err = l.valueSpool.finish(); err != nil {
		return err
	}
	l.entries, err = l.entrySpool.finish()
	return err
}

func (l *List) addRun(run []entry) error {
	slices.SortFunc(run, entry.compare)
	for _, e := range run {
		if err := l.entrySpool.append(e.encode()); err != nil {
			return err
		}
	}
	l.runEnds = append(l.runEnds, l.entrySpool.size)
	return nil
}

func (l *List) checkUnique() error {
	var last entry
	for e, err := range l.sorted() {
		if err != nil {
			return err
		}
		if e.RecordName == last.RecordName {
			return &InputError{e.line, fmt.Errorf("%v is also on line %d; keep only one of them", e, last.line)}
		}
		last = e
	}
	return nil
}

// sorted yields the entries, ordered by lock and key. If it fails, it yields the error and stops.
func (l *List) sorted() iter.Seq2[entry, error] {
	type head struct {
		entry
		rest *bufio.Reader
	}

	return func(yield func(entry, error) bool) {
		var heads []head // the next entry of each run, in order
		advance := func(run *bufio.Reader) bool {
			e, err := readEntry(run)
			if err == nil {
				at, _ := slices.BinarySearchFunc(heads, e, head.compare)
				heads = slices.Insert(heads, at, head{e, run})
			} else if !errors.Is(err, io.EOF) {
				yield(entry{}, fmt.Errorf("read the temporary file: %w", err))
				return false
			}
			return true
		}

		var start int64
		for _, end := range l.runEnds {
			if !advance(bufio.NewReader(io.NewSectionReader(l.entries, start, end-start))) {
				return
			}
			start = end
		}

		for len(heads) > 0 {
			first := heads[0]
			heads = slices.Delete(heads, 0, 1)
			if !yield(first.entry, nil) || !advance(first.rest) {
				return
			}
		}
	}
}

// value returns the value of one of the list's entries.
func (l *List) value(e entry) ([]byte, error) {
	value := make([]byte, e.size)
	if n, err := l.values.ReadAt(value, e.offset); n < len(value) {
		return nil, fmt.Errorf("read the temporary file: %w", err)
	}
	return value, nil
}
