package history

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"sync"
)

// Name returns the identity of an operation.
func Name(client string, id int) string { return client + "-" + strconv.Itoa(id) }

// Writer appends events to a file. It is safe for concurrent use. An operation that cannot
// be recorded must not be done, so an error ends the process.
type Writer struct {
	// Revision, if it is set, gives each event the store's revision.
	Revision func() int64

	client string

	mu   sync.Mutex
	file *os.File
	id   int
}

// Create creates the file for one life of a client.
func Create(path, client string) (*Writer, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o644)
	return &Writer{client: client, file: f}, err
}

// Call records that an operation is about to be sent, and sets its ID. A Put, Add or Apply
// without a Value gets its own identity as its Value.
func (w *Writer) Call(e Event) Event {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.id++
	e.Client, e.ID, e.Phase = w.client, w.id, Call
	if e.Value == "" && (e.Kind == Put || e.Kind == Add || e.Kind == Apply) {
		e.Value = Name(w.client, w.id)
	}
	w.write(e)
	return e
}

// Return records an operation's outcome. e is the result of Call, with the outcome added.
func (w *Writer) Return(e Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	e.Phase = Return
	w.write(e)
}

func (w *Writer) write(e Event) {
	e.At = Now()
	if w.Revision != nil {
		e.Revision = w.Revision()
	}

	line, err := json.Marshal(e)
	if err == nil {
		_, err = w.file.Write(append(line, '\n'))
	}
	if err != nil {
		panic(fmt.Sprintf("history: %v", err))
	}
}

// Close closes the file.
func (w *Writer) Close() error { return w.file.Close() }

// Read reads the files of all clients and returns their operations in call order.
func Read(paths ...string) ([]Op, error) {
	f := NewFollower()
	err := f.Poll(paths, func(Op) {})
	return f.Ops(), err
}

// Follower reads histories while they are being written.
type Follower struct {
	offsets map[string]int64 // how far each file has been read
	ops     []Op
	open    map[string]int // the index in ops of each operation that has not returned, by identity
}

// NewFollower returns a Follower that has read nothing yet.
func NewFollower() *Follower { return &Follower{offsets: map[string]int64{}, open: map[string]int{}} }

// Ops returns all operations read so far, in call order.
func (f *Follower) Ops() []Op { return slices.SortedFunc(slices.Values(f.ops), byCall) }

// Poll reads new events from the files and calls seen with each newly finished operation.
func (f *Follower) Poll(paths []string, seen func(Op)) error {
	for _, path := range paths {
		file, err := os.Open(path)
		if os.IsNotExist(err) {
			continue // its process has only just started
		} else if err != nil {
			return err
		}

		_, err = file.Seek(f.offsets[path], io.SeekStart)
		text, readErr := io.ReadAll(file)
		if err := errors.Join(err, readErr, file.Close()); err != nil {
			return err
		}

		text = text[:bytes.LastIndexByte(text, '\n')+1] // the last line may be incomplete, temporarily or permanently
		f.offsets[path] += int64(len(text))
		for line := range bytes.Lines(text) {
			if err := f.add(line, seen); err != nil {
				return fmt.Errorf("%s: %s: %w", path, line, err)
			}
		}
	}
	return nil
}

func (f *Follower) add(line []byte, seen func(Op)) error {
	var e Event
	if err := json.Unmarshal(line, &e); err != nil {
		return err
	}

	name := Name(e.Client, e.ID)
	if e.Phase == Call {
		e.Outcome = Unknown
		f.open[name] = len(f.ops)
		f.ops = append(f.ops, Op{Event: e, Call: cmp.Or(e.Snapshot, e.At), Return: Never, Before: e.Revision})
		return nil
	}

	i, ok := f.open[name]
	if !ok {
		return errors.New("a return without a call")
	}
	delete(f.open, name)
	f.ops[i] = Op{Event: e, Call: f.ops[i].Call, Return: e.At, Before: f.ops[i].Before}
	seen(f.ops[i])
	return nil
}
