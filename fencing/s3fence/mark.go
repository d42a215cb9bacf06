package s3fence

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
)

// mark is an object's fence. It makes each version of the object different from all
// earlier ones, so that no ETag is ever repeated.
type mark struct {
	Guard   [8]byte       // see guardDigest; zero if there is no fence
	Token   fencing.Token // the highest admitted token
	Origin  uint64        // the put that raised the fence to Token
	Count   uint64        // the number of puts since then
	Deleted bool
	Puts    [8]uint64 // random numbers that identify the last puts, the latest first
}

// guardDigest returns a short hash of a lock's name. The full name would take up to two thousand lines of the mark.
func guardDigest(lock string) [8]byte {
	sum := sha256.Sum256([]byte(lock))
	return [8]byte(sum[:8])
}

// next returns the mark of a put that replaces an object with the mark m.
func (m mark) next(seq fencing.Sequencer, deleted bool, put uint64) mark {
	next := mark{Guard: guardDigest(seq.Lock), Token: seq.Token, Origin: put, Deleted: deleted, Puts: [8]uint64{put}}
	if seq.Token == m.Token {
		next.Origin, next.Count = m.Origin, m.Count+1
	}
	copy(next.Puts[1:], m.Puts[:])
	return next
}

func (m mark) position() memory.Position {
	return memory.Position{Token: m.Token, Origin: m.Origin, Count: m.Count}
}

// has reports whether the put is among the last ones. Put 0 stands for the state before
// the first put.
func (m mark) has(put uint64) bool { return slices.Contains(m.Puts[:], put) }

// appendMark appends m to the data as one line per bit: an empty line for 0, and a line with one
// space for 1. This does not change the meaning of JSON and TOML documents, or of YAML that has been
// through closeScalar. Two spaces in a row would become text in more YAML documents.
func appendMark(data []byte, m mark) []byte {
	record, _ := binary.Append(nil, binary.BigEndian, m) // cannot fail: the size is fixed
	record = binary.BigEndian.AppendUint32(record, crc32.ChecksumIEEE(record))

	object := append(bytes.Clone(data), '\n')
	for _, b := range record {
		for bit := 7; bit >= 0; bit-- {
			if b>>bit&1 == 1 {
				object = append(object, ' ')
			}
			object = append(object, '\n')
		}
	}
	return object
}

// cutMark splits an object into data and mark.
func cutMark(object []byte) (data []byte, m mark, ok bool) {
	record := make([]byte, binary.Size(m)+crc32.Size)
	rest := object
	for i := 8*len(record) - 1; i >= 0; i-- {
		if rest, ok = bytes.CutSuffix(rest, []byte("\n")); !ok {
			return nil, m, false
		}
		if before, one := bytes.CutSuffix(rest, []byte("\n ")); one {
			rest = rest[:len(before)+1]
			record[i/8] |= 1 << (7 - i%8)
		}
	}

	data, ok = bytes.CutSuffix(rest, []byte("\n"))
	sum := len(record) - crc32.Size
	if !ok || binary.BigEndian.Uint32(record[sum:]) != crc32.ChecksumIEEE(record[:sum]) {
		return nil, m, false
	}
	_, err := binary.Decode(record, binary.BigEndian, &m)
	return data, m, err == nil
}
