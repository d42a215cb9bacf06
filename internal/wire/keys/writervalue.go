package keys

import (
	"crypto/rand"
	"fmt"
	"strconv"
	"strings"
)

const (
	maxWrites = 16 // number of writes that a WriterValue lists
	maxWrite  = 32 // length of one name, in bytes
)

// WriterValue is the value of [Space.Writer]: the names of the last writes by services that
// were handed the sequencer, the newest first. It is stored with spaces between the names.
type WriterValue []string

// NewWrite returns a random name for a write that is sent with the fence's mod revision m:
// "<m in base 36>/<random text>".
func NewWrite(m int64) string { return strconv.FormatInt(m, 36) + "/" + rand.Text()[:12] }

// ParseWriter parses the value of [Space.Writer]. It also returns the fence revision that the
// oldest write was sent with. If the value is empty or invalid, it returns no writes and an error.
func ParseWriter(value string) (writes WriterValue, since int64, _ error) {
	for name := range strings.SplitSeq(value, " ") {
		revision, _, ok := strings.Cut(name, "/")
		m, err := strconv.ParseInt(revision, 36, 64)
		if !ok || err != nil || m < 0 || len(name) > maxWrite || len(writes) == maxWrites {
			return nil, 0, fmt.Errorf("the writer's key holds %s, which is not a list of writes", show(value))
		}
		writes = append(writes, name)
		since = m
	}
	return writes, since, nil
}

// With returns the value to store after another write.
func (v WriterValue) With(write string) string {
	return strings.Join(append([]string{write}, v[:min(len(v), maxWrites-1)]...), " ")
}
