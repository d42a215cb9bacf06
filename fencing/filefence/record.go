package filefence

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// maxRecord is larger than any record: the text of a sequencer has at most 785 bytes.
const maxRecord = 1024

// record is the contents of a side file. The zero record means that there is no side file.
type record struct {
	fencing.Sequencer
	origin, count uint64 // as in memory.Position
}

// newRecord returns the record with which seq raises a fence.
func newRecord(seq fencing.Sequencer) record { return record{Sequencer: seq, origin: rand.Uint64()} }

// fenceLine returns the side file's first line, which never changes.
func (r record) fenceLine() string {
	text := r.Sequencer.String()
	return fmt.Sprintf("fence 1 %s %08x\n", text, crc32.ChecksumIEEE([]byte(text)))
}

// countLine returns the second line, which is overwritten in place and stays well-formed even after a partial
// write. It need not be synced: it matters only to running processes, and none of those survives a machine crash.
func (r record) countLine() string { return fmt.Sprintf("%016x %016x\n", r.origin, r.count) }

// writeCount overwrites the second line of a side file whose first line is r.fenceLine().
func (r record) writeCount(side *os.File) error {
	_, err := side.WriteAt([]byte(r.countLine()), int64(len(r.fenceLine())))
	return err
}

func (r record) encode() string { return r.fenceLine() + r.countLine() }

// decode reads a side file's text. It accepts complete records only. Half a record could
// be a lower token, and a file can be empty after it was truncated, or after a power
// failure in which the file system kept its name and lost its contents.
func decode(text string) (record, error) {
	if words := strings.Fields(text); len(words) == 6 {
		// Parse errors are ignored: an invalid field fails the comparison with encode below.
		var r record
		r.Sequencer, _ = fencing.ParseSequencer(words[2])
		r.origin, _ = strconv.ParseUint(words[4], 16, 64)
		r.count, _ = strconv.ParseUint(words[5], 16, 64)
		if r.Valid() && r.encode() == text {
			return r, nil
		}
	}
	return record{}, fmt.Errorf("%.60q is not a fence: it was damaged, cut off, or written by something else; "+
		"when you are sure that no old holder is at work, remove it", text)
}
