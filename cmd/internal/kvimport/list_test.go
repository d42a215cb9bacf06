package kvimport

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/encoding/unicode"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/test/require"
)

const exported = `[
  {
    "lock": "b",
    "key": "/w==",
    "key_encoding": "base64",
    "value": "AP8=",
    "encoding": "base64",
    "revision": "7"
  },
  {
    "lock": "a",
    "key": "name",
    "value": "Zoë\r\n🔒",
    "encoding": "utf-8",
    "revision": "8"
  }
]
`

func edited(old, replacement string) string { return strings.Replace(exported, old, replacement, 1) }

func recordText(lock, key, value string) string {
	return fmt.Sprintf(`{"lock": %q, "key": %q, "value": %q, "encoding": "utf-8"}`+"\n", lock, key, value)
}

func TestInputAsPeopleSaveIt(t *testing.T) {
	utf16 := func(order unicode.Endianness) string {
		return require.Must(unicode.UTF16(order, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(exported, "\n", "\r\n")))(t)
	}

	for name, text := range map[string]string{
		"as exported":       exported,
		"BOM":               "\ufeff" + exported,
		"CRLF":              strings.ReplaceAll(exported, "\n", "\r\n"),
		"UTF-16LE":          utf16(unicode.LittleEndian),
		"UTF-16BE":          utf16(unicode.BigEndian),
		"one line":          strings.Join(strings.Fields(exported), ""),
		"only ASCII":        edited(`ë\r\n🔒`, `\u00eb\r\n\ud83d\udd12`),
		"single records":    strings.Trim(edited("},", "}"), "[]\n"),
		"two lists":         edited("},", "}]\n[] ["),
		"null from jq":      edited(`"revision": "8"`, `"key_encoding": null`),
		"revision a number": edited(`"8"`, "8"),
	} {
		list, err := Read(iotest.HalfReader(strings.NewReader(text)), "")
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}

		var got []string
		for e, err := range list.sorted() {
			require.NoError(t, err)
			got = append(got, e.Lock, e.Key, string(require.Must(list.value(e))(t)))
		}
		if want := []string{"a", "name", "Zoë\r\n🔒", "b", "\xff", "\x00\xff"}; !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestMistakesNameTheirLine(t *testing.T) {
	for _, c := range []struct{ text, lock, want string }{
		{"", "", "line 1: the input is empty"},
		{edited("},\n", "},\n(the list is incomplete)\n"), "", `line 10: "fencelock kv list" has failed`},
		{"KEY   REVISION   VALUE\n", "", "line 1: not valid JSON"},
		{"[\x00\n\x00", "", "line 1: the input has zero bytes"},
		{edited(`"name",`, `"name"`), "", "line 13: not valid JSON"},
		{edited("}\n]", "},\n]"), "", "line 16: not valid JSON: invalid character ','"},
		{exported + "\n5", "", `line 19: "5" is not a record`},
		{edited(`"key": "name"`, `"kee": "name"`), "", `line 12: unknown field "kee"`},
		{edited(`"revision": "8"`, `"value": ""`), "", `line 15: the record has the field "value" twice`},
		{edited(`"AP8="`, "100"), "", `line 6: "value" must be a string`},
		{edited(`"AP8="`, "{\n}"), "", `line 6: "value" must be a string`},
		{edited(`"AP8="`, "null"), "", `line 6: the record has no "value"`},
		{edited("AP8=", "AP8"), "", "line 6: the value is not valid base64"},
		{edited("/w==", "?"), "", "line 4: the key is not valid base64"},
		{edited("ë", "\xeb"), "", `line 13: "value" is not valid UTF-8`},
		{"\ufeff" + edited("ë", "\xeb"), "", `line 13: "value" is not valid UTF-8`},
		{edited("ë", `\\ud800\udceb`), "", `line 13: "value" has half of a character`},
		{edited(`"encoding": "utf-8",`, ""), "", `line 10: the record has no "encoding"`},
		{edited("utf-8", "hex"), "", `line 14: "encoding" is "hex"`},
		{edited(`"name"`, `""`), "", "line 12: invalid name: key is empty"},
		{edited(`"name"`, `"@run"`), "", `line 12: the key "@run"`},
		{edited(`"a"`, `"a//b"`), "", "line 11: invalid name"},
		{edited(`"lock": "a",`, ""), "", "line 10: the record names no lock"},
		{exported, "b", `line 11: the record belongs to the lock "a"`},
		{exported + exported, "", `line 27: the record "name" of "a" is also on line 10`},
		{edited("Zoë", strings.Repeat("x", MaxValue)), "", "line 13: the record is larger"},
	} {
		_, err := Read(strings.NewReader(c.text), c.lock)
		if _, ok := errors.AsType[*InputError](err); !ok || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}

	for end := 1; end < len(exported)-1; end++ {
		if _, err := Read(strings.NewReader(exported[:end]), ""); err == nil || !strings.Contains(err.Error(), "ends in the middle") {
			t.Errorf("the first %d bytes: got %v, want an error about the end", end, err)
		}
	}

	broken := errors.New("the disk has failed")
	if _, err := Read(io.MultiReader(strings.NewReader(exported), iotest.ErrReader(broken)), ""); !errors.Is(err, broken) {
		t.Errorf("got %v, want %v", err, broken)
	}
}

func TestIncompleteListIsRecognizedAcrossReads(t *testing.T) {
	for mark, want := range map[string]string{
		"(the list is incomplete)\n": `line 10: "fencelock kv list" has failed`,
		"(the list\nis fine)\n":      "line 10: not valid JSON",
	} {
		_, err := Read(iotest.OneByteReader(strings.NewReader(edited("},\n", "},\n"+mark))), "")
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", mark, err, want)
		}
	}
}

// JSON allows a control character nowhere. The decoder must find its line however little it has read ahead.
func TestStrayByteIsFoundOnItsLine(t *testing.T) {
	for at := range exported {
		text := exported[:at] + "\x01" + exported[at:]
		want := fmt.Sprintf("line %d: not valid JSON", 1+strings.Count(exported[:at], "\n"))

		for _, in := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
			if _, err := Read(in, ""); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("at byte %d: got %v, want %q", at, err, want)
			}
		}
	}
}

// The input is shuffled, and too large to be sorted at once.
func TestBatches(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	var lines []string
	sizes := map[string]int{}
	for i := range 600 {
		lock := fmt.Sprint("lock", i)
		sizes[lock] = []int{1, 1, 1, 1, 3, 100, 1, 1, 101, 40}[i%10]
		if i >= 200 {
			sizes[lock] = 1
		}
		for k := range sizes[lock] {
			lines = append(lines, recordText(lock, fmt.Sprintf("%01000d", k), fmt.Sprint(lock, k)))
		}
	}
	for _, key := range []string{"a", "b", "c"} {
		lines = append(lines, recordText("large", key, strings.Repeat("x", 600<<10)))
	}
	rand.New(rand.NewPCG(1, 2)).Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	text := strings.Join(lines, "")

	list := require.Must(Read(strings.NewReader(text), ""))(t)
	var all batch
	for b, err := range list.batches() {
		require.NoError(t, err)
		if len(b) > kv.MaxChanges || len(b.locks()) > kv.MaxUpdateLocks || b.size() > kvstore.MaxCommitBytes {
			t.Errorf("got a batch of %d records, %d locks and %d bytes", len(b), len(b.locks()), b.size())
		}
		for _, part := range b.byLock() {
			if n := sizes[part[0].Lock]; n > 0 && n <= kv.MaxChanges && len(part) != n {
				t.Errorf("got %d records of %s in a batch, want all %d", len(part), part[0].Lock, n)
			}
		}
		all = append(all, b...)
	}

	if len(list.runEnds) < 2 || len(all) != len(lines) || !slices.IsSortedFunc(all, entry.compare) {
		t.Errorf("got %d records from %d runs, want %d in order, from several", len(all), len(list.runEnds), len(lines))
	}
	for _, e := range all {
		if got := recordText(e.Lock, e.Key, string(require.Must(list.value(e))(t))); got != lines[e.line-1] {
			t.Fatalf("got %.60q, want line %d, %.60q", got, e.line, lines[e.line-1])
		}
	}
	list.Close()

	if _, err := Read(strings.NewReader(text+lines[0]), ""); err == nil || !strings.Contains(err.Error(), "also on line 1;") {
		t.Errorf("the first record again at the end: got %v, want both lines", err)
	}
	if left := require.Must(os.ReadDir(dir))(t); len(left) > 0 {
		t.Errorf("got %v in the temporary directory, want nothing", left)
	}

	t.Setenv("TMPDIR", filepath.Join(dir, "missing"))
	require.Must(Read(strings.NewReader(exported), ""))(t)
	if _, err := Read(strings.NewReader(text), ""); err == nil || !strings.Contains(err.Error(), "set TMPDIR") {
		t.Errorf("without a temporary directory: got %v, want advice", err)
	}
}
