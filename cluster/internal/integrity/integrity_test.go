package integrity

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/require"
)

func checkFiles(f Files) error {
	_, err := f.Check()
	return err
}

// withLog returns files whose log has an entry of each size, in segments of 8 KiB.
func withLog(t *testing.T, sizes ...int) (f Files, segments []string) {
	t.Helper()
	defer func(size int64) { wal.SegmentSizeBytes = size }(wal.SegmentSizeBytes)
	wal.SegmentSizeBytes = 8 << 10

	f = Files(t.TempDir())
	w, err := wal.Create(zap.NewNop(), f.path("wal"), []byte("metadata"))
	require.NoError(t, err)
	w.SetUnsafeNoFsync()

	for i, size := range sizes {
		state := &raftpb.HardState{Term: new(uint64(2)), Vote: new(uint64(0x8e9e05c52164694d)), Commit: new(uint64(i))}
		entry := &raftpb.Entry{Term: state.Term, Index: new(uint64(i + 1)), Data: bytes.Repeat([]byte("x"), size)}
		require.NoError(t, w.Save(state, []*raftpb.Entry{entry}))
	}
	require.NoError(t, w.Close())

	segments, err = filepath.Glob(f.path("wal", "*.wal"))
	require.NoError(t, err)
	return f, segments
}

// eachFlip flips the bits of a file's bytes at offsets, one at a time, and calls try.
func eachFlip(t *testing.T, path string, offsets []int, try func(at, bit int)) {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(t, err)
	defer file.Close()

	for _, at := range offsets {
		for bit := range 8 {
			_, err := file.WriteAt([]byte{data[at] ^ 1<<bit}, int64(at))
			require.NoError(t, err)
			try(at, bit)
		}
		_, err := file.WriteAt(data[at:at+1], int64(at))
		require.NoError(t, err)
	}
}

func span(from, to int) (offsets []int) {
	for at := from; at < to; at++ {
		offsets = append(offsets, at)
	}
	return offsets
}

// Even without a note, no flipped bit makes the log shorter unnoticed.
func TestFlippedLog(t *testing.T) {
	f, segments := withLog(t, 1, 2, 3, 4, 5, 6, 7, 8)
	data, err := os.ReadFile(segments[0])
	require.NoError(t, err)
	eachFlip(t, segments[0], span(0, len(bytes.TrimRight(data, "\x00"))), func(at, bit int) {
		if log, err := readLog(f.path("wal")); err == nil && (log.last != 8 || log.commit != 7 || log.term != 2) {
			t.Errorf("bit %d of byte %d: got %+v, want an error or the whole log", bit, at, log)
		}
	})
}

// A power cut may lose any sectors of the last write, or end the file anywhere in it. That is damage only if
// the write is known to have been synced.
func TestTornLog(t *testing.T) {
	for first := 300; first < 400; first += frameSize { // so that the last write also begins at the end of a sector
		_, segments := withLog(t, first)
		before, err := os.ReadFile(segments[0])
		require.NoError(t, err)
		synced := len(bytes.TrimRight(before, "\x00"))/frameSize*frameSize + frameSize
		f, segments := withLog(t, first, 1100)
		whole, err := os.ReadFile(segments[0])
		require.NoError(t, err)

		var tails [][]byte
		for lost := 1; lost < 1<<4; lost++ {
			data := bytes.Clone(whole)
			for sector := range 4 {
				if from := max(synced, sector*sectorSize); lost>>sector&1 == 1 && from < (sector+1)*sectorSize {
					clear(data[from : (sector+1)*sectorSize])
				}
			}
			tails = append(tails, data)
		}
		for end := synced + 1100; end < synced+1180; end++ {
			tails = append(tails, whole[:end])
		}

		for i, data := range tails {
			require.NoError(t, os.WriteFile(segments[0], data, 0o600))
			if log, err := readLog(f.path("wal")); err != nil || log.last < 1 {
				t.Fatalf("tail %d after %d bytes: got %+v and %v, want the first entry", i, synced, log, err)
			}
		}
	}
}

func TestSegmentRemoved(t *testing.T) {
	for victim := range 3 {
		f, segments := withLog(t, 9000, 9000, 9000, 9000, 10)
		withDatabase(t, f, 0)
		require.NoError(t, f.writeNote(syncedNote, note{Index: 5}))
		require.NoError(t, checkFiles(f))

		require.NoError(t, os.Remove(segments[victim*(len(segments)-1)/2]))
		if err := checkFiles(f); !errors.Is(err, ErrDamaged) {
			t.Errorf("without one of %d segments: got %v, want ErrDamaged", len(segments), err)
		}
	}
}

const (
	testPageSize = 1024
	lastRevision = 30
)

// withDatabase adds the database of one of three members, which has applied the log up to index.
func withDatabase(t *testing.T, f Files, index uint64) string {
	t.Helper()
	require.NoError(t, os.MkdirAll(f.path("snap"), 0o700))
	db, err := bbolt.Open(f.path("snap", "db"), 0o600, &bbolt.Options{NoSync: true, PageSize: testPageSize})
	require.NoError(t, err)

	require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
		for _, name := range []string{"key", "meta", "lease", "members", "auth", "authUsers", "authRoles"} {
			_, err := tx.CreateBucket([]byte(name))
			require.NoError(t, err)
		}
		for _, id := range []string{"1", "2", "3"} {
			require.NoError(t, tx.Bucket([]byte("members")).Put([]byte(id), []byte(`{"id":`+id+`}`)))
		}
		for revision := int64(2); revision <= lastRevision; revision++ {
			record := &mvccpb.KeyValue{Key: []byte("k"), Value: fmt.Append(nil, "value ", revision), ModRevision: revision}
			value, err := proto.Marshal(record)
			require.NoError(t, err)
			require.NoError(t, tx.Bucket([]byte("key")).Put(mvcc.RevToBytes(mvcc.Revision{Main: revision}, mvcc.NewRevBytes()), value))
		}
		return tx.Bucket([]byte("meta")).Put([]byte("consistent_index"), binary.BigEndian.AppendUint64(nil, index))
	}))
	require.NoError(t, db.Close())
	return f.path("snap", "db")
}

// A follower may have applied entries that it had not yet synced when the power failed.
func TestDatabaseAheadOfLog(t *testing.T) {
	f, _ := withLog(t, 1, 1)
	withDatabase(t, f, 5)
	require.NoError(t, f.writeNote(syncedNote, note{Index: 2}))
	require.NoError(t, checkFiles(f))
}

func TestDatabaseBelowRevision(t *testing.T) {
	f, _ := withLog(t, 1, 1)
	withDatabase(t, f, 2)
	require.NoError(t, f.writeNote(syncedNote, note{Index: 2, Revision: lastRevision + 1}))
	if err := checkFiles(f); !errors.Is(err, ErrDamaged) {
		t.Errorf("got %v, want ErrDamaged", err)
	}
}

// withReceived returns files whose log continues from a snapshot at entry 5. Their database has applied entry 6, and the
// one that was received has applied the given entry.
func withReceived(t *testing.T, index uint64) (f Files, received string) {
	t.Helper()
	f, _ = withLog(t, 1, 1, 1, 1, 1, 1, 1)
	w, err := wal.Open(zap.NewNop(), f.path("wal"), &walpb.Snapshot{})
	require.NoError(t, err)
	_, _, _, err = w.ReadAll()
	require.NoError(t, err)
	snapshot := &walpb.Snapshot{Index: new(uint64(5)), Term: new(uint64(2)), ConfState: &raftpb.ConfState{}}
	require.NoError(t, w.SaveSnapshot(snapshot))
	require.NoError(t, w.Close())

	received = f.path("snap", "0000000000000005.snap.db")
	require.NoError(t, os.Rename(withDatabase(t, f, index), received))
	withDatabase(t, f, 6)
	return f, received
}

// A received database replaces the current one only if it passes every check, and the log has accepted it.
func TestReceivedDatabase(t *testing.T) {
	for _, tt := range []struct {
		name     string
		index    uint64 // of the received database
		change   func(f Files, received string) error
		want     error
		switched bool
	}{
		{name: "it is sound", index: 5, switched: true},
		{name: "it ends before the snapshot", index: 4, want: ErrDamaged},
		{name: "it is cut off", index: 5, want: ErrDamaged, change: func(_ Files, received string) error {
			return os.Truncate(received, 4*testPageSize)
		}},
		{name: "it is empty", index: 5, want: ErrDamaged, change: func(_ Files, received string) error {
			return os.Truncate(received, 0)
		}},
		{name: "the log has lost entries", index: 5, want: ErrDamaged, change: func(f Files, _ string) error {
			return f.writeNote(syncedNote, note{Index: 8})
		}},
		{name: "the log has not accepted it", index: 9, change: func(f Files, received string) error {
			return os.Rename(received, f.path("snap", "0000000000000009.snap.db"))
		}},
		{name: "the checksum is the other's", index: 5, change: func(f Files, _ string) error { return f.WriteChecksum() }},
		{name: "the checksum is its own", index: 5, switched: true, change: func(f Files, received string) error {
			db, err := readDatabase(received)
			return errors.Join(err, f.writeNote(sumNote, note{Sum: db.sum}))
		}},
		{name: "neither fits the checksum", index: 5, want: ErrDamaged, change: func(f Files, _ string) error {
			return f.writeNote(sumNote, note{Sum: 1})
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, received := withReceived(t, tt.index)
			if tt.change != nil {
				require.NoError(t, tt.change(f, received))
			}

			if err := checkFiles(f); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}

			db, err := readDatabase(f.path("snap", "db"))
			require.NoError(t, err)
			if got := db.index == tt.index; got != tt.switched {
				t.Errorf("got switched = %t, want %t", got, tt.switched)
			}
		})
	}
}

// No flipped bit in the structure of a page makes the check crash or hang, or hides a revision.
func TestFlippedDatabase(t *testing.T) {
	f := Files(t.TempDir())
	path := withDatabase(t, f, 2)
	data, err := os.ReadFile(path)
	require.NoError(t, err)

	var offsets []int
	for page := 4 * testPageSize; page < len(data) && native.Uint64(data[page:]) != 0; page += testPageSize {
		offsets = append(offsets, span(page, page+headerSize+2*elementSize)...)
	}

	noticed := 0
	eachFlip(t, path, offsets, func(at, bit int) {
		db, err := readDatabase(path)
		if err != nil {
			noticed++
		} else if db.revision != lastRevision {
			t.Errorf("bit %d of byte %d: got revision %d, want an error or %d", bit, at, db.revision, lastRevision)
		}
	})
	if noticed == 0 {
		t.Error("no flip was noticed")
	}
}
