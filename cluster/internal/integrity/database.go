package integrity

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"regexp"
	"time"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"
)

// lockWait is how long to wait for another process to close the database. bbolt tries every 50 ms.
const lockWait = 200 * time.Millisecond

// database is a summary of etcd's database.
type database struct {
	path      string
	index     uint64 // index of the last applied entry
	term      uint64 // term of that entry
	revision  int64  // revision of the newest record
	compacted int64  // the revision of the latest compaction, finished or not
	disputed  bool   // the alarm CORRUPT is raised
	members   []membership.Member
	buckets   map[string]bool
	sum       uint32 // checksum of all keys and values, independent of their position in the file
}

// storeRevision returns the revision at which etcd will continue. An empty store is at 1.
func (db *database) storeRevision() int64 { return max(db.revision, db.compacted, 1) }

// readDatabase checks the structure of the database at path, and summarizes it. A missing file is an empty database.
func readDatabase(path string) (db database, err error) {
	db.path = path
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && info.Size() == 0) {
		return db, nil
	}

	bolt, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: lockWait})
	if err != nil {
		return db, err
	}
	defer bolt.Close()

	file, err := os.Open(path)
	if err != nil {
		return db, err
	}
	defer file.Close()

	defer func() {
		if p := recover(); p != nil { // an offset or a size in a page is out of range
			err = fmt.Errorf("a page is invalid: %v", p)
		}
	}()

	db.buckets = map[string]bool{}
	err = bolt.View(func(tx *bbolt.Tx) error {
		if info, err := file.Stat(); err != nil || info.Size() < tx.Size() {
			return errors.Join(err, errors.New("the file was cut off"))
		}

		size := int64(bolt.Info().PageSize)
		t := tree{file: file, pageSize: size, used: make([]bool, tx.Size()/size)}
		return t.walk(uint64(tx.Cursor().Bucket().Root()), nil, nil, func(name, value []byte, isBucket bool) error {
			if !isBucket {
				return fmt.Errorf("%.20q is not a bucket", name)
			}
			db.buckets[string(name)] = true
			db.hash(name)
			return t.walkBucket(value, func(key, value []byte, isBucket bool) error {
				if isBucket {
					return fmt.Errorf("there is a bucket within %.20q", name)
				}
				return db.add(name, key, value)
			})
		})
	})
	return db, err
}

func (db *database) hash(data []byte) {
	db.sum = crc32.Update(db.sum, castagnoli, binary.AppendUvarint(nil, uint64(len(data))))
	db.sum = crc32.Update(db.sum, castagnoli, data)
}

// add checks one key of a bucket, and adds it to the summary.
func (db *database) add(bucket, key, value []byte) error {
	db.hash(key)
	db.hash(value)

	switch string(bucket) {
	case schema.Key.String():
		revision := mvcc.BytesToRev(key).Main
		kv := &mvccpb.KeyValue{}
		if proto.Unmarshal(value, kv) != nil || (!mvcc.IsTombstone(key) && kv.ModRevision != revision) {
			return fmt.Errorf("the record at revision %d is invalid", revision)
		}
		db.revision = max(db.revision, revision)

	case schema.Members.String():
		var member membership.Member
		if err := json.Unmarshal(value, &member); err != nil {
			return fmt.Errorf("a member is invalid: %w", err)
		}
		if !bytes.Equal(key, schema.BackendMemberKey(member.ID)) {
			return fmt.Errorf("the member %.20q has a wrong ID", key)
		}
		db.members = append(db.members, member)

	case schema.Alarm.String():
		alarm := &pb.AlarmMember{}
		if proto.Unmarshal(key, alarm) == nil && alarm.Alarm == pb.AlarmType_CORRUPT {
			db.disputed = true
		}

	case schema.Meta.String():
		switch string(key) {
		case string(schema.MetaConsistentIndexKeyName):
			db.index = binary.BigEndian.Uint64(value)
		case string(schema.MetaTermKeyName):
			db.term = binary.BigEndian.Uint64(value)
		case string(schema.ScheduledCompactKeyName), string(schema.FinishedCompactKeyName):
			db.compacted = max(db.compacted, mvcc.BytesToRev(value).Main)
		case string(schema.MetaStorageVersionName):
			return checkVersion(value)
		}

	case schema.Cluster.String():
		if bytes.Equal(key, schema.ClusterClusterVersionKeyName) {
			return checkVersion(value)
		}
	}
	return nil
}

var etcdVersion = regexp.MustCompile(`^3\.\d+\.\d+$`)

func checkVersion(value []byte) error {
	if !etcdVersion.Match(value) {
		return fmt.Errorf("%.20q is not a version of etcd", value)
	}
	return nil
}

// missingBucket returns the name of a missing bucket that etcd would silently recreate, or "".
func (db *database) missingBucket() string {
	required := []backend.Bucket{
		schema.Key, schema.Meta, schema.Lease, schema.Members,
		schema.Auth, schema.AuthUsers, schema.AuthRoles,
	}
	for _, b := range required {
		if !db.buckets[b.String()] {
			return b.String()
		}
	}
	return ""
}

// tree reads the pages of a bbolt file. bbolt itself cannot be used for that: it follows pointers into mapped memory
// unchecked, partly in goroutines of its own, so a damaged page would crash the process or cause an endless loop.
type tree struct {
	file     *os.File
	pageSize int64
	used     []bool // pages visited so far, indexed by page ID
}

// The layout of a page. Its header has an ID (8 bytes), a type (2), and the numbers of its elements (2) and of
// the further pages that it occupies (4). Offsets count from the element that contains them.
const (
	headerSize  = 16
	elementSize = 16

	branchPage = 1 // an element has the offset (4) and the size (4) of a key, and the ID of a page (8)
	leafPage   = 2 // an element has flags (4), the offset (4) and the size (4) of a key, and the size of the value after it (4)

	bucketFlag       = 1
	bucketHeaderSize = 16 // begins with the ID of the bucket's root; if that is 0, the root follows the header
)

var native = binary.NativeEndian

type visitor func(key, value []byte, isBucket bool) error

func (t tree) walkBucket(header []byte, visit visitor) error {
	if root := native.Uint64(header); root != 0 {
		return t.walk(root, nil, nil, visit)
	}
	return t.walkElements(header[bucketHeaderSize:], nil, nil, visit)
}

// walk visits the keys below a page. They must be in order and within [from, to); a nil to means no upper bound.
func (t tree) walk(id uint64, from, to []byte, visit visitor) error {
	page := make([]byte, t.pageSize)
	if _, err := t.file.ReadAt(page, int64(id)*t.pageSize); err != nil || native.Uint64(page) != id {
		return fmt.Errorf("page %d is missing", id)
	}

	further := uint64(native.Uint32(page[12:]))
	for i := id; i <= id+further; i++ {
		if i >= uint64(len(t.used)) || t.used[i] {
			return fmt.Errorf("page %d is out of range, or used twice", i)
		}
		t.used[i] = true
	}

	if further > 0 {
		page = make([]byte, int64(1+further)*t.pageSize)
		if _, err := t.file.ReadAt(page, int64(id)*t.pageSize); err != nil {
			return err
		}
	}
	return t.walkElements(page, from, to, visit)
}

func (t tree) walkElements(page, from, to []byte, visit visitor) error {
	id := native.Uint64(page)
	kind := native.Uint16(page[8:])
	count := int(native.Uint16(page[10:]))
	if kind != leafPage && (kind != branchPage || count == 0) {
		return fmt.Errorf("page %d has a wrong type", id)
	}
	element := func(i int) []byte { return page[headerSize+i*elementSize:] }

	// bbolt packs keys and values right after the elements. That exposes a wrong count or offset, and most wrong sizes.
	keys, values := make([][]byte, count), make([][]byte, count)
	next := headerSize + count*elementSize
	for i := range count {
		fields, valueSize := element(i), 0
		if kind == leafPage {
			fields, valueSize = fields[4:], int(native.Uint32(fields[12:]))
		}
		if headerSize+i*elementSize+int(native.Uint32(fields)) != next {
			return fmt.Errorf("page %d has a wrong offset", id)
		}

		keyEnd := next + int(native.Uint32(fields[4:]))
		keys[i] = page[next:keyEnd]
		values[i] = page[keyEnd : keyEnd+valueSize : keyEnd+valueSize]
		next = keyEnd + valueSize
	}

	for i, key := range keys {
		limit := to
		if i+1 < count {
			limit = keys[i+1]
		}
		if bytes.Compare(key, from) < 0 || (limit != nil && bytes.Compare(key, limit) >= 0) {
			return fmt.Errorf("the keys of page %d are out of order", id)
		}

		var err error
		if kind == branchPage {
			err = t.walk(native.Uint64(element(i)[8:]), key, limit, visit)
		} else {
			err = visit(key, values[i], native.Uint32(element(i))&bucketFlag != 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
