package s3fence

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fencelock/fencelock/internal/test/texts"
)

// parseYAML returns the values of all documents in data.
func parseYAML(data []byte) (values []any, err error) {
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	for {
		var value any
		if err := decoder.Decode(&value); errors.Is(err, io.EOF) {
			return values, nil
		} else if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
}

// A document keeps its meaning and its bytes. It is refused only if it lacks a final newline after a scalar with "+".
func TestYAMLKeepsItsMeaning(t *testing.T) {
	m := someMark()
	bodies := texts.All(3, "   x\n", "\n", "  b: 1\n", "# c\n", "   x", " ", "   d: |+\n")
	for _, before := range []string{"a: ", "- ", "- a: ", "\ufeff'a: #': !!str &x ", "a:\n  ", "a: 1\n--- ", "a: |-\n  x\n? "} {
		for _, header := range []string{"|\n", "|+\n", ">+ # c\r\n", ">-\n", "|+1\n"} {
			for _, body := range append(bodies, "") {
				data := []byte(before + header + body)
				want, err := parseYAML(data)
				if err != nil {
					continue
				}

				closed, refusal := closeScalar(data)
				got, err := parseYAML(appendMark(closed, m))
				same := err == nil && reflect.DeepEqual(got, want)
				if refusal == nil && !strings.Contains(header, "+") && !bytes.HasSuffix(data, []byte("\n")) && !same {
					want, _ = parseYAML([]byte(string(data) + "\n")) // the mark ends the last line
					same = err == nil && reflect.DeepEqual(got, want)
				}
				if same != (refusal == nil) && !(same && strings.HasSuffix(body, " ")) {
					t.Fatalf("%q: got %q, %v and the refusal %v; want %q, or else a refusal", data, got, err, refusal, want)
				}
				if refusal != nil && bytes.HasSuffix(data, []byte("\n")) {
					t.Fatalf("%q: got %v, want no refusal", data, refusal)
				}
				if back := cutClosing(closed); !bytes.Equal(back, data) {
					t.Fatalf("%q: got back %q", data, back)
				}
			}
		}
	}
}

// YAML 1.2 lets a scalar that is the whole document begin in the first column, where a comment would be text.
func TestUnindentedScalarEndsWithItsDocument(t *testing.T) {
	for _, data := range []string{"--- |\nx\n", "# c\n--- >-\nx\n# y\n", "a: 1\n---\n|+\nx\n"} {
		closed, err := closeScalar([]byte(data))
		if !bytes.HasPrefix(closed, []byte(data+"... #")) || err != nil || string(cutClosing(closed)) != data {
			t.Errorf("%q: got %q, %v, want the end of the document", data, closed, err)
		}
	}
}

func TestOtherDataGetsNoComment(t *testing.T) {
	for _, data := range []string{
		"", "db/1234.dump", `{"a": "b: |+ # c"}`, "[\n1, \"a: |+ #\"]\n", "a = 'b: |+'\n", "a: b |+\n", "a: b # c: |+\n",
		"| a | b |\n|---|---|\n| 1 | 2 |", "Ann wrote:\n>\n> hello", "<a\n  href='b'\n>\n  c\n</a>", "\xff\na: |+\n  b",
		"a: |+\n  b\n\nc: 1", "a: |+\n  b\n...\n", "a: |\n  b\n", "- a: |\n    b\n  c: 1",
	} {
		if closed, err := closeScalar([]byte(data)); string(closed) != data || err != nil {
			t.Errorf("%q: got %q, %v, want it unchanged", data, closed, err)
		}
	}
}

func TestDataThatEndsInTheCommentComesBack(t *testing.T) {
	data := []byte("a: |+\n  b\n")
	for range 3 {
		closed, err := closeScalar(data)
		if back := cutClosing(closed); err != nil || !bytes.Equal(back, data) {
			t.Errorf("%q: got back %q, %v", data, back, err)
		}
		data = closed
	}
}

// Any data comes back as it was written, also after a program that takes the comment for data has written it back.
func TestAnyDataComesBack(t *testing.T) {
	pieces := []string{
		"\n", "\n", "\r\n", " ", "  ", "\ufeff", "\xff\x00", "a: ", "- ", "--- ", "... ", "|", ">", "|+\n", ">+\r\n", "|\n", "|-\n", "1",
		"  x", "# c", "a,b", "| a | b |",
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		var data []byte
		for range random.IntN(9) {
			if i := random.IntN(len(pieces) + 1); i < len(pieces) {
				data = append(data, pieces[i]...)
			} else {
				data = append(data, closingComment(data)...)
			}
		}

		closed, err := closeScalar(data)
		if err != nil && (!bytes.Contains(data, []byte("+")) || bytes.HasSuffix(data, []byte("\n"))) {
			t.Fatalf("%q: got %v, want no refusal", data, err)
		}
		stored, m, ok := cutMark(appendMark(closed, someMark()))
		if rewritten, _, _ := cutMark(appendMark(stored, m)); !ok || !bytes.Equal(cutClosing(rewritten), data) {
			t.Fatalf("%q: got back %q", data, cutClosing(rewritten))
		}
	}
}

func TestTextThatResemblesYAMLIsStoredAsItIs(t *testing.T) {
	for _, data := range []string{
		">\n> a quotation", "# Title\n\n---\n\n>\n> a quotation\n", "Name |\n--- |\nAnn |", "|1\nb|2", "|\na|b\n",
		"Example:\n\n    run: |\n      make", "toml = '''\n---\n>\n> text\n'''\n", "toml = '''\n  run: |\n    make\n    '''",
	} {
		if closed, err := closeScalar([]byte(data)); string(closed) != data || err != nil {
			t.Errorf("%q: got %q, %v, want it unchanged", data, closed, err)
		}
	}
}
