package filefence

import (
	"fmt"
	"hash/crc32"
	"strings"

	"github.com/fencelock/fencelock/fencing"
)

// maxRecord is larger than any record: the text of a sequencer has at most 785 bytes.
const maxRecord = 1024

// encode returns the side file's line for seq.
func encode(seq fencing.Sequencer) string {
	text := seq.String()
	return fmt.Sprintf("fence 1 %s %08x\n", text, crc32.ChecksumIEEE([]byte(text)))
}

// decode reads a side file's text. It accepts complete records only. Half a record could
// be a lower token, and a file can be empty after it was truncated, or after a power
// failure in which the file system kept its name and lost its contents.
func decode(text string) (fencing.Sequencer, error) {
	if words := strings.Split(text, " "); len(words) == 4 {
		if seq, err := fencing.ParseSequencer(words[2]); err == nil && encode(seq) == text {
			return seq, nil
		}
	}
	return fencing.Sequencer{}, fmt.Errorf("%.60q is no fence: it was damaged, cut off, or written by something else; "+
		"when you are sure that no old holder is at work, remove it", text)
}
