package keys

import (
	"bytes"
	"encoding/binary"
	"errors"
	"time"
)

// AgesKey is the key in which the leader saves how old the store's revisions are, for as long as the store has request
// IDs. Like [AuditKey], it lies outside every namespace. Its value is a list of [AgeMark].
const AgesKey = "@/ages"

// maxAge is the highest age that is accepted from the store. It leaves a Duration room to count on for 90 years.
const maxAge = 200 * 365 * 24 * time.Hour

// agesFormat is the first byte of the value of [AgesKey].
const agesFormat = 1

// AgeMark says that the store reached a revision at least so long ago. Once that is true, it stays true.
type AgeMark struct {
	Revision int64
	Age      time.Duration
}

// EncodeAges returns the value of [AgesKey] for marks whose revisions rise. After the format's byte, each mark has two
// unsigned varints: the distance from the previous revision, and the age in milliseconds, rounded down.
func EncodeAges(marks []AgeMark) []byte {
	value := []byte{agesFormat}
	var previous int64
	for _, m := range marks {
		value = binary.AppendUvarint(value, uint64(m.Revision-previous))
		value = binary.AppendUvarint(value, uint64(m.Age.Milliseconds()))
		previous = m.Revision
	}
	return value
}

var errAges = errors.New("the value of " + AgesKey + " is not valid")

// ParseAges is the inverse of [EncodeAges], for a value that was put at modRevision. It refuses marks that cannot have
// been made by then, because they would make later keys look old.
func ParseAges(value []byte, modRevision int64) ([]AgeMark, error) {
	rest := bytes.NewReader(value)
	if format, err := rest.ReadByte(); err != nil || format != agesFormat {
		return nil, errAges
	}

	var (
		marks    []AgeMark
		revision int64
	)
	for rest.Len() > 0 {
		distance, badDistance := binary.ReadUvarint(rest)
		millis, badAge := binary.ReadUvarint(rest)
		if badDistance != nil || badAge != nil || distance >= uint64(modRevision-revision) || millis > uint64(maxAge.Milliseconds()) {
			return nil, errAges
		}
		revision += int64(distance)
		marks = append(marks, AgeMark{Revision: revision, Age: time.Duration(millis) * time.Millisecond})
	}
	return marks, nil
}
