package output

import (
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/require"
)

// entry has lists at any depth. Its fields are not in the order of YAML, and some keys begin with others.
type entry struct {
	Text     string            `json:"text"`
	Items    []entry           `json:"items"`
	ItemsTwo []string          `json:"items_two,omitempty"`
	Inner    *entry            `json:"inner,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	Number   int64             `json:"number,omitempty"`
	Time     time.Time         `json:"time,omitzero"`
}

// wrapped is a list that marshals itself.
type wrapped struct{ entries []entry }

func (w wrapped) MarshalJSON() ([]byte, error) { return json.Marshal(w.entries) }

var writers = map[string]func(io.Writer, any) error{"json": WriteJSON, "yaml": WriteYAML}

func randomEntries(random *rand.Rand, n int) (list []entry) {
	texts := []string{
		"", "true", "1e3", "- a", `"quoted", \`, `}],{["`, "<ü🔒>\u2028", "two\nlines", "blank lines\n\n", "  indented\n\tline",
		strings.Repeat("words that are folded ", 9), strings.Repeat("a b ", 60) + "c", strings.Repeat("a: 'b' ", 30),
	}
	for range n {
		text := func() string { return texts[random.IntN(len(texts))] }
		list = append(list, entry{Text: text(), Number: random.Int64(), Labels: map[string]string{text(): text()}})
	}
	return list
}

// The pieces add up to what the libraries make of the whole.
func TestPiecesChangeNothing(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	long := func() []entry { return randomEntries(random, 120) }
	labels := map[string]string{"a10": strings.Repeat("x ", pieceBytes), "a9": "", `"b":`: "", "C": ""}
	nested := entry{Text: "last\n\n", Items: long(), ItemsTwo: slices.Repeat([]string{"a,b"}, pieceBytes/4), Labels: labels}

	for name, v := range map[string]any{
		"nil":                 []entry(nil),
		"empty":               []entry{},
		"short":               randomEntries(random, 1),
		"long":                long(),
		"marshaler":           wrapped{long()},
		"field":               nested,
		"field of a field":    entry{Inner: &nested, Items: []entry{}},
		"fields of items":     slices.Concat([]entry{nested, {Inner: &nested}}, long(), []entry{{Items: []entry{nested, {}}}}),
		"item with long text": []entry{{}, {Text: strings.Repeat("a b ", pieceBytes)}, {}},
	} {
		wantJSON, err := json.MarshalIndent(v, "", "  ")
		require.NoError(t, err)
		wantYAML, err := yaml.Marshal(v)
		require.NoError(t, err)

		for format, want := range map[string]string{"json": string(wantJSON) + "\n", "yaml": string(wantYAML)} {
			var out strings.Builder
			require.NoError(t, writers[format](&out, v))
			if got := out.String(); got != want {
				i := 0
				for i < min(len(got), len(want)) && got[i] == want[i] {
					i++
				}
				t.Errorf("%s in %s: at byte %d, got %.80q, want %.80q", name, format, i, got[i:], want[i:])
			}
		}
	}
}

// These characters stand unescaped in JSON, but a YAML parser refuses them or takes them for a line break.
func TestYAMLKeepsUnusualCharacters(t *testing.T) {
	want := entry{Text: "a\x7f\u0085\ufffe\uffffb"}
	var out strings.Builder
	require.NoError(t, WriteYAML(&out, want))

	var got entry
	require.NoError(t, yaml.Unmarshal([]byte(out.String()), &got))
	if got.Text != want.Text {
		t.Errorf("got %q, want %q", got.Text, want.Text)
	}
}

// allocationMeter measures the most bytes that were allocated between two writes, which bounds what a writer keeps.
type allocationMeter struct{ last, most uint64 }

func (m *allocationMeter) Write(p []byte) (int, error) {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	if m.last != 0 {
		m.most = max(m.most, stats.TotalAlloc-m.last)
	}
	m.last = stats.TotalAlloc
	return len(p), nil
}

func TestLongListsTakeLittleMemory(t *testing.T) {
	list := randomEntries(rand.New(rand.NewPCG(1, 2)), 4000) // about 1 MB of JSON
	for name, test := range map[string]struct {
		format string
		v      any
		limit  uint64
	}{
		"list in JSON":           {"json", list, 1 << 20},
		"list in YAML":           {"yaml", list, 16 << 20},
		"field of item, in YAML": {"yaml", []entry{{Inner: &entry{Items: list}}}, 20 << 20},
	} {
		var meter allocationMeter
		_, _ = meter.Write(nil)
		require.NoError(t, writers[test.format](&meter, test.v))
		if meter.most > test.limit {
			t.Errorf("%s: allocated %d bytes for one write, want at most %d", name, meter.most, test.limit)
		}
	}
}

func TestFailedListCannotBeParsed(t *testing.T) {
	invalid := entry{Time: time.Date(10_000, 1, 1, 0, 0, 0, 0, time.UTC)}
	for format, write := range writers {
		var out strings.Builder
		if err := write(&out, []entry{{}, invalid}); err == nil || out.Len() > 0 {
			t.Errorf("%s: got %q and %v, want only an error", format, out.String(), err)
		}

		err := write(&out, append(randomEntries(rand.New(rand.NewPCG(1, 2)), 1000), invalid, entry{}))
		if err == nil || !strings.HasSuffix(out.String(), "\n"+IncompleteLine) {
			t.Errorf("%s: got %d bytes and %v, want an error, and %q at the end", format, out.Len(), err, IncompleteLine)
		}
		if text := []byte(out.String()); json.Valid(text) || yaml.Unmarshal(text, new(any)) == nil {
			t.Errorf("%s: the incomplete list can be parsed", format)
		}

		reader, closed := io.Pipe()
		require.NoError(t, reader.Close())
		if err := write(closed, []entry{{}}); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("%s: got %v, want the writer's error", format, err)
		}
	}
}
