package recorder

// A segment is a file of JSON lines, named after the point at which it begins:
//
//	{"time":"2026-12-25T14:05:00.000Z","revision":"90","kind":"held","lock":"a",…}   who holds at that point
//	{"time":"2026-12-25T14:05:00.000Z","revision":"90","kind":"checkpoint"}          ends that list
//	{"time":"2026-12-25T14:05:07.150Z","revision":"97","kind":"released","lock":"a",…}
//
// A segment has all events from that point to the revision of its last line. A later checkpoint says only that
// recording has come that far. If a segment begins at a higher revision than the previous one ends at, there
// is a gap. Every line begins with the same fields, and times have a fixed width, so that a reader
// can skip lines without decoding them.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	checkpoint history.Kind = "checkpoint"

	timeLayout = "2006-01-02T15:04:05.000Z"
	nameLayout = "20060102T150405.000Z"
	extension  = ".jsonl"
)

// segment is the point at which a segment begins, in UTC and whole milliseconds, and its tier.
type segment struct {
	history.Point
	tier history.Tier
}

// namePrefix returns the file name prefix of a tier's segments.
func namePrefix(tier history.Tier) string {
	return [...]string{"", "breaks_", "actions_", "privileged_"}[tier]
}

func (s segment) path(dir string) string {
	return filepath.Join(dir, fmt.Sprintf("%s%s-%d%s", namePrefix(s.tier), s.Time.Format(nameLayout), s.Revision, extension))
}

// size returns the size of the file, or 0 if it is gone.
func (s segment) size(dir string) int64 {
	info, err := os.Stat(s.path(dir))
	if err != nil {
		return 0
	}
	return info.Size()
}

func (s segment) compare(other segment) int {
	return cmp.Or(cmp.Compare(s.Revision, other.Revision), s.Time.Compare(other.Time), cmp.Compare(other.tier, s.tier))
}

// listSegments returns the segments in a folder that have not been thinned, the oldest first.
func listSegments(dir string) ([]segment, error) { return listTiers(dir, history.Everything) }

// listTiers returns the segments of all tiers up to last, the oldest first. It ignores other files.
func listTiers(dir string, last history.Tier) (all []segment, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	for _, entry := range entries {
		for tier := range last + 1 {
			name, inTier := strings.CutPrefix(entry.Name(), namePrefix(tier))
			name, isSegment := strings.CutSuffix(name, extension)
			if !inTier || !isSegment {
				continue
			}

			stamp, digits, _ := strings.Cut(name, "-")
			at, timeErr := time.Parse(nameLayout, stamp)
			revision, revisionErr := strconv.ParseInt(digits, 10, 64)
			if timeErr == nil && revisionErr == nil {
				all = append(all, segment{Point: history.Point{Revision: revision, Time: at}, tier: tier})
			}
		}
	}

	slices.SortFunc(all, segment.compare)
	return all, nil
}

// appendLine appends an event as a line. Its times are cut to milliseconds, and the first has a fixed width.
//
// Apart from that, the line is what encoding/json would write, which a test checks. Every member writes two lines for
// each lock, and with that package they took 5 % of the members' time in the benchmark.
func appendLine(b []byte, e history.Event) []byte {
	b = appendTime(append(b, `{"time":"`...), e.Time)
	b = strconv.AppendInt(append(b, `","revision":"`...), e.Revision, 10)
	b = appendString(append(b, `","kind":`...), string(e.Kind))
	b = appendFlag(b, `,"late":true`, e.Late)
	b = appendField(b, `,"namespace":`, e.Namespace)
	b = appendField(b, `,"lock":`, e.Lock)
	b = appendField(b, `,"mode":`, string(e.Mode))
	if e.Token != 0 {
		b = strconv.AppendInt(append(b, `,"token":"`...), int64(e.Token), 10)
		b = append(b, '"')
	}
	b = appendField(b, `,"owner":`, e.Owner)
	b = appendTimeField(b, `,"acquired":"`, e.Acquired)
	b = appendFlag(b, `,"acquired_late":true`, e.AcquiredLate)
	b = appendField(b, `,"reason":`, e.Reason)
	if len(e.Labels) > 0 {
		b = appendJSON(append(b, `,"labels":`...), e.Labels)
	}
	if e.MoreLabels != 0 {
		b = strconv.AppendInt(append(b, `,"more_labels":`...), int64(e.MoreLabels), 10)
	}
	b = appendField(b, `,"user":`, e.User)
	b = appendTimeField(b, `,"tick":"`, e.Tick)
	b = appendField(b, `,"outcome":`, string(e.Outcome))
	b = appendFlag(b, `,"waiting":true`, e.Waiting)
	b = appendField(b, `,"by":`, e.By)
	b = appendField(b, `,"action":`, e.Action)
	b = appendField(b, `,"detail":`, e.Detail)
	b = appendTimeField(b, `,"performed":"`, e.Performed)
	if e.Permission != (keys.PermissionChange{}) {
		b = appendJSON(append(b, `,"permission":`...), e.Permission)
	}
	return append(b, "}\n"...)
}

// appendFlag appends a whole field if it is set.
func appendFlag(b []byte, field string, set bool) []byte {
	if !set {
		return b
	}
	return append(b, field...)
}

// appendField appends the beginning of a field and its value. It appends nothing if the value is empty.
func appendField(b []byte, beginning, value string) []byte {
	if value == "" {
		return b
	}
	return appendString(append(b, beginning...), value)
}

// appendTimeField appends the beginning of a field, which includes the opening quote, and t. It appends nothing if t is zero.
func appendTimeField(b []byte, beginning string, t time.Time) []byte {
	if t.IsZero() {
		return b
	}
	b = t.UTC().Truncate(time.Millisecond).AppendFormat(append(b, beginning...), time.RFC3339Nano)
	return append(b, '"')
}

// appendString appends a string in JSON.
func appendString(b []byte, s string) []byte {
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return appendJSON(b, s)
		}
	}
	return append(append(append(b, '"'), s...), '"')
}

// appendTime appends t in timeLayout.
func appendTime(b []byte, t time.Time) []byte { return t.UTC().AppendFormat(b, timeLayout) }

// appendJSON appends a string or a value from package history. It skips HTML escaping, which expands one byte to six.
func appendJSON(b []byte, value any) []byte {
	buffer := bytes.NewBuffer(b)
	encoder := json.NewEncoder(buffer)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // cannot fail for these types
	return bytes.TrimSuffix(buffer.Bytes(), []byte("\n"))
}

// maxText is the maximum encoded size of an owner or a reason in bytes, excluding the trailing "…".
const maxText = 1024

// abridge is like keys.Abridge, but measures the JSON encoding, in which one byte may expand to six.
func abridge(text string) string {
	if kept, _ := fit(text, maxText); kept != text {
		return kept + "…"
	}
	return text
}

// fit returns as much of text as takes at most room bytes in a JSON string, and how many that may take.
func fit(text string, room int) (kept string, size int) {
	for i, r := range text {
		n := utf8.RuneLen(r)
		switch {
		case r == '"', r == '\\':
			n = 2
		case r < ' ', r == '\u2028', r == '\u2029', r == utf8.RuneError:
			n = len(`\u0000`)
		}
		if size+n > room {
			return text[:i], size
		}
		size += n
	}
	return text, size
}

// maxLabels is the maximum encoded size of a claim's labels in bytes.
const maxLabels = 1024

// abridgeLabels returns the labels that fit into maxLabels, and the number of the others. The shortest come first, so that
// one long label cannot displace the rest. The list of outer sessions is dropped, since it serves only the search for deadlocks.
func abridgeLabels(all map[string]string) (kept map[string]string, omitted int) {
	if len(all) == 0 {
		return nil, 0
	}
	names := slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(name string) bool { return name == keys.OuterSessionsLabel })
	slices.SortFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(len(a)+len(all[a]), len(b)+len(all[b])), cmp.Compare(a, b))
	})

	kept = map[string]string{}
	room := maxLabels - len(`{`)
	for _, name := range names {
		room -= len(`"":"",`)
		fitting, nameSize := fit(name, room)
		room -= nameSize
		if fitting != name || room < 0 {
			break
		}

		value, size := fit(all[name], room)
		if value != all[name] {
			if room >= len("…") {
				value, _ = fit(value, room-len("…"))
				kept[name] = value + "…"
			}
			break
		}
		kept[name] = value
		room -= size
	}
	return kept, len(names) - len(kept)
}

// omitIfLong returns p, or the zero value if p is too long for a line. Abridged keys would name a different range.
func omitIfLong(p keys.PermissionChange) keys.PermissionChange {
	if abridge(p.Summary) != p.Summary || len(p.From)+len(p.To) > maxText {
		return keys.PermissionChange{}
	}
	return p
}

// line is a line of a segment, of which only the first fields are parsed.
type line struct {
	text     []byte
	time     []byte // formatted with timeLayout, which sorts lexically
	revision int64
	kind     []byte
	held     bool
	late     bool
}

// parseLine parses a line, including its newline. It returns false if the line was torn by a crash.
func parseLine(text []byte) (l line, ok bool) {
	rest, ok := bytes.CutPrefix(text, []byte(`{"time":"`))
	if !ok || len(rest) < len(timeLayout) || !bytes.HasSuffix(rest, []byte("}\n")) {
		return line{}, false
	}

	l.text, l.time = text, rest[:len(timeLayout)]
	digits, rest, _ := bytes.Cut(bytes.TrimPrefix(rest[len(timeLayout):], []byte(`","revision":"`)), []byte{'"'})
	kind, rest, _ := bytes.Cut(bytes.TrimPrefix(rest, []byte(`,"kind":"`)), []byte{'"'})
	l.kind = kind
	l.held = string(kind) == string(history.Held)
	l.late = bytes.HasPrefix(rest, []byte(`,"late":true`))

	revision, err := strconv.ParseInt(string(digits), 10, 64)
	l.revision = revision
	return l, err == nil
}

func (l line) point() history.Point {
	at, _ := time.Parse(timeLayout, string(l.time)) // zero if the file is damaged
	return history.Point{Revision: l.revision, Time: at}
}
