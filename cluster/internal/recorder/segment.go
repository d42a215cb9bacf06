package recorder

// A segment is a file of JSON lines, named after the point at which it begins:
//
//	{"time":"2026-12-25T14:05:00.000Z","revision":"90","kind":"held","lock":"a",…}   who holds at that point
//	{"time":"2026-12-25T14:05:00.000Z","revision":"90","kind":"checkpoint"}          ends that list
//	{"time":"2026-12-25T14:05:07.150Z","revision":"97","kind":"released","lock":"a",…}
//
// It has all events from there to the revision of its last line. A later checkpoint says only that
// the record has come that far. If a segment begins at a higher revision than the one before ends with, there
// is a gap. Every line begins with the same fields, and times have a fixed width, so that a reader
// can skip lines without decoding them.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/fencelock/fencelock/internal/history"
)

const (
	checkpoint history.Kind = "checkpoint"

	timeLayout = "2006-01-02T15:04:05.000Z"
	nameLayout = "20060102T150405.000Z"
	extension  = ".jsonl"
)

// segment is the point at which a segment begins, in UTC and whole milliseconds.
type segment history.Point

func (s segment) path(dir string) string {
	return filepath.Join(dir, fmt.Sprintf("%s-%d%s", s.Time.Format(nameLayout), s.Revision, extension))
}

func (s segment) compare(other segment) int {
	return cmp.Or(cmp.Compare(s.Revision, other.Revision), s.Time.Compare(other.Time))
}

// listSegments returns the segments in a folder, the oldest first. It ignores other files.
func listSegments(dir string) (all []segment, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		name, isSegment := strings.CutSuffix(entry.Name(), extension)
		stamp, digits, _ := strings.Cut(name, "-")
		at, timeErr := time.Parse(nameLayout, stamp)
		revision, revisionErr := strconv.ParseInt(digits, 10, 64)
		if isSegment && timeErr == nil && revisionErr == nil {
			all = append(all, segment{Revision: revision, Time: at})
		}
	}
	slices.SortFunc(all, segment.compare)
	return all, nil
}

// appendLine appends what encoding/json would decode to e, in a fraction of the time that it would take to encode it.
func appendLine(b []byte, e history.Event) []byte {
	b = appendTime(append(b, `{"time":"`...), e.Time)
	b = strconv.AppendInt(append(b, `","revision":"`...), e.Revision, 10)
	b = append(append(append(b, `","kind":"`...), e.Kind...), '"')
	if e.Late {
		b = append(b, `,"late":true`...)
	}
	b = appendText(b, "namespace", e.Namespace)
	b = appendText(b, "lock", e.Lock)
	b = appendText(b, "mode", string(e.Mode))
	if e.Token != 0 {
		b = append(strconv.AppendInt(append(b, `,"token":"`...), int64(e.Token), 10), '"')
	}
	b = appendText(b, "owner", e.Owner)
	if !e.Acquired.IsZero() {
		b = append(appendTime(append(b, `,"acquired":"`...), e.Acquired), '"')
	}
	if e.AcquiredLate {
		b = append(b, `,"acquired_late":true`...)
	}
	if e.Waiting {
		b = append(b, `,"waiting":true`...)
	}
	b = appendText(b, "user", e.User)
	b = appendText(b, "by", e.By)
	b = appendText(b, "reason", e.Reason)
	return append(b, "}\n"...)
}

// appendTime appends t in timeLayout. Package time formats RFC 3339 much faster than any other layout.
func appendTime(b []byte, t time.Time) []byte {
	b = t.UTC().AppendFormat(b, time.RFC3339)
	ms := t.Nanosecond() / 1e6
	return append(b[:len(b)-1], '.', byte('0'+ms/100), byte('0'+ms/10%10), byte('0'+ms%10), 'Z')
}

// appendText appends a field, unless its text is empty.
func appendText(b []byte, field, text string) []byte {
	if text == "" {
		return b
	}
	b = append(append(append(b, `,"`...), field...), `":`...)
	for i := range len(text) {
		if c := text[i]; c < ' ' || c > '~' || c == '"' || c == '\\' {
			return appendJSON(b, text)
		}
	}
	return append(append(append(b, '"'), text...), '"')
}

// appendJSON appends a value of package history, or a string. It does not escape HTML, which takes six bytes for one.
func appendJSON(b []byte, value any) []byte {
	buffer := bytes.NewBuffer(b)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // cannot fail for these types
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n"))
}

// maxText is how many bytes of a line an owner or a reason may take, apart from "…".
const maxText = 1024

// abridge is like keys.Abridge, but counts the bytes that appendText writes: up to six for one.
func abridge(text string) string {
	size := 0
	for i, r := range text {
		switch {
		case r == '"', r == '\\':
			size += 2
		case r < ' ', r == '\u2028', r == '\u2029', r == utf8.RuneError:
			size += len(`\u0000`)
		default:
			size += utf8.RuneLen(r)
		}
		if size > maxText {
			return text[:i] + "…"
		}
	}
	return text
}

// line is a line of a segment, of which only the first fields are parsed.
type line struct {
	text     []byte
	time     []byte // in timeLayout, which sorts as text
	revision int64
	held     bool
	late     bool
}

// parseLine parses a line with its newline. It returns false for one that a crash has torn.
func parseLine(text []byte) (l line, ok bool) {
	rest, ok := bytes.CutPrefix(text, []byte(`{"time":"`))
	if !ok || len(rest) < len(timeLayout) || !bytes.HasSuffix(rest, []byte("}\n")) {
		return line{}, false
	}
	l.text, l.time = text, rest[:len(timeLayout)]
	digits, rest, _ := bytes.Cut(bytes.TrimPrefix(rest[len(timeLayout):], []byte(`","revision":"`)), []byte{'"'})
	kind, rest, _ := bytes.Cut(bytes.TrimPrefix(rest, []byte(`,"kind":"`)), []byte{'"'})
	l.held, l.late = string(kind) == string(history.Held), bytes.HasPrefix(rest, []byte(`,"late":true`))
	revision, err := strconv.ParseInt(string(digits), 10, 64)
	l.revision = revision
	return l, err == nil
}

func (l line) point() history.Point {
	at, _ := time.Parse(timeLayout, string(l.time)) // zero if the file is damaged
	return history.Point{Revision: l.revision, Time: at}
}
