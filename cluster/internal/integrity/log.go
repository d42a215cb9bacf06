package integrity

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

const (
	// frameSize is the size of the length field before each record, and the multiple to which records are padded.
	frameSize = 8

	// sectorSize is the unit in which a power cut loses writes. What is lost reads as zeros.
	sectorSize = 512
)

// raftLog is what etcd will find in its write-ahead log.
type raftLog struct {
	last     uint64 // the index of the last entry, or of a snapshot beyond it
	snapshot uint64 // the index of the snapshot from which etcd will start

	crc       uint32 // running checksum of the records read so far
	metadata  []byte
	term      uint64
	commit    uint64
	snapshots []uint64
	visit     func(*raftpb.Entry)
}

// owner returns the ID of the member that has written the log, or 0.
func (l *raftLog) owner() uint64 {
	metadata := &pb.Metadata{}
	_ = proto.Unmarshal(l.metadata, metadata)
	return metadata.GetNodeID()
}

// readLog reads all files of the log in dir. It accepts a torn tail in the last one, which etcd will cut off.
func readLog(dir string) (*raftLog, error) {
	return visitLog(dir, func(*raftpb.Entry) {})
}

// visitLog is like readLog, and calls visit for each entry in the order in which they were written.
func visitLog(dir string, visit func(*raftpb.Entry)) (*raftLog, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	var (
		names []string
		start uint64 // the index at which the oldest file begins
	)
	for _, entry := range entries {
		var sequence, index uint64
		_, err := fmt.Sscanf(entry.Name(), "%016x-%016x.wal", &sequence, &index)
		if err != nil || !strings.HasSuffix(entry.Name(), ".wal") {
			continue
		}
		if len(names) == 0 {
			start = index
		}
		names = append(names, entry.Name())
	}

	log := &raftLog{visit: visit}
	for i, name := range names {
		if err := log.readFile(filepath.Join(dir, name), i == len(names)-1); err != nil {
			return nil, fmt.Errorf("its log %s: %w", name, err)
		}
	}

	for _, index := range log.snapshots {
		if index <= log.commit { // etcd ignores later snapshots, because it stopped before saving the matching state
			log.snapshot = index
		}
	}
	if start > log.snapshot {
		return nil, fmt.Errorf("the part of its log before entry %d is gone", start)
	}

	log.last = max(log.last, log.snapshot)
	if log.last < log.commit {
		return nil, fmt.Errorf("its log ends at entry %d, but it has committed entry %d", log.last, log.commit)
	}
	return log, nil
}

func (l *raftLog) readFile(path string, newest bool) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	decoder := wal.NewDecoder(fileutil.NewFileReader(file))
	for n := 0; ; n++ {
		offset := decoder.LastOffset()
		record := &walpb.Record{}
		err := decoder.Decode(record)
		ended := errors.Is(err, io.EOF) || (newest && errors.Is(err, io.ErrUnexpectedEOF))
		switch {
		case ended && n < 2: // a file gets its name when its first records have been synced
			return errors.New("its header is gone")
		case ended && l.isWhole(file, offset):
			return fmt.Errorf("the record at byte %d has a wrong length", offset)
		case ended:
			return nil
		case err == nil:
			err = l.add(record, n, decoder.LastOffset()-offset)
		}
		if err != nil {
			return fmt.Errorf("the record at byte %d: %w", offset, err)
		}

		if record.GetType() == wal.CrcType {
			decoder.UpdateCRC(record.GetCrc())
		}
		l.crc = decoder.LastCRC()
	}
}

// add processes the nth record of a file, where it occupies size bytes. The checksum covers neither the length
// nor the type of a record, so add checks that both fit the content.
func (l *raftLog) add(record *walpb.Record, n int, size int64) error {
	padded := (proto.Size(record) + frameSize - 1) / frameSize * frameSize
	if size != int64(frameSize+padded) || len(record.ProtoReflect().GetUnknown()) > 0 {
		return errors.New("it has a wrong length")
	}

	kind := record.GetType()
	if (n == 0) != (kind == wal.CrcType) || (n == 0) != (len(record.Data) == 0) || (n == 1) != (kind == wal.MetadataType) {
		return errWrongType
	}

	switch kind {
	case wal.CrcType:
		if l.crc != 0 && l.crc != record.GetCrc() {
			return errors.New("it does not continue the previous file")
		}
	case wal.MetadataType:
		if l.metadata != nil && !bytes.Equal(l.metadata, record.Data) {
			return errors.New("it belongs to another member")
		}
		l.metadata = record.Data
	case wal.EntryType:
		// If a state is read as an entry, the term is its vote: none, or a member's ID, which is a hash of 64 bits.
		entry := &raftpb.Entry{}
		if proto.Unmarshal(record.Data, entry) != nil || entry.GetTerm() == 0 || entry.GetTerm() > math.MaxUint32 {
			return errWrongType
		}
		l.last = entry.GetIndex()
		l.visit(entry)
	case wal.StateType:
		// If an entry is read as a state, the term is its type, which is nearly always 0.
		state := &raftpb.HardState{}
		if proto.Unmarshal(record.Data, state) != nil || state.GetTerm() < l.term {
			return errWrongType
		}
		l.term, l.commit = state.GetTerm(), state.GetCommit()
	case wal.SnapshotType:
		snapshot := &walpb.Snapshot{}
		if proto.Unmarshal(record.Data, snapshot) != nil {
			return errWrongType
		}
		l.snapshots = append(l.snapshots, snapshot.GetIndex())
	default:
		return errWrongType
	}
	return nil
}

var errWrongType = errors.New("it has a wrong type")

// isWhole reports whether the record at offset, which etcd cannot read, has been written completely, so
// that only its length field can be wrong. It finds the record's end without that field.
func (l *raftLog) isWhole(file *os.File, offset int64) bool {
	head := make([]byte, frameSize+3*(1+binary.MaxVarintLen64))
	_, _ = file.ReadAt(head, offset) // what lies beyond the end of the file stays zero
	if binary.LittleEndian.Uint64(head) == 0 && (offset+frameSize)%sectorSize == 0 {
		return false // a power cut may have lost the sector with the field, and kept the next one
	}

	// A record begins with three tagged numbers: its type, its checksum, and the length of its data.
	var numbers [3]uint64
	at := frameSize
	for i, tag := range []byte{0x08, 0x10, 0x1a} {
		number, size := binary.Uvarint(head[at+1:])
		if head[at] != tag || size <= 0 {
			return false
		}
		numbers[i] = number
		at += 1 + size
	}

	info, err := file.Stat()
	if err != nil || numbers[2] == 0 || numbers[2] > uint64(info.Size()) {
		return false
	}
	data := make([]byte, numbers[2])
	if _, err := file.ReadAt(data, offset+int64(at)); err != nil {
		return false
	}
	if uint64(crc32.Update(l.crc, castagnoli, data)) != numbers[1] {
		return false
	}

	// If the length is correct after all, the file was cut off within the record's padding while it was growing.
	const lengthBits = 1<<56 - 1
	return binary.LittleEndian.Uint64(head)&lengthBits != uint64(at-frameSize+len(data))
}
