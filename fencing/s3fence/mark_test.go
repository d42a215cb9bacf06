package s3fence

import (
	"bytes"
	"encoding/json"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/internal/test/texts"
)

func someMark() mark {
	m := mark{Token: 1234, Deleted: true}
	for i := range m.Puts {
		m.Puts[i] = rand.Uint64()
	}
	return m
}

func TestMarkComesBack(t *testing.T) {
	for _, m := range []mark{{}, {Token: math.MaxInt64}, {Token: 1<<53 + 1, Puts: [8]uint64{1, 2, math.MaxUint64}}, someMark()} {
		for _, data := range append(texts.All(4, " ", "\n", "\r", "text"), "", "\x00\xff") {
			got, back, ok := cutMark(appendMark([]byte(data), m))
			if !ok || string(got) != data || back != m {
				t.Errorf("%q, %+v: got %q, %+v, %v", data, m, got, back, ok)
			}
		}
	}
}

// A modified mark is invalid: half of one could be a lower token.
func TestBrokenMark(t *testing.T) {
	object := appendMark([]byte("text"), someMark())
	for name, broken := range map[string][]byte{
		"none":                  []byte("text\n"),
		"nothing at all":        nil,
		"only blank lines":      bytes.Repeat([]byte("\n"), 2000),
		"cut off at the end":    object[:len(object)-1],
		"a line more":           append(bytes.Clone(object), '\n'),
		"a line less":           bytes.Replace(object, []byte("\n\n"), []byte("\n"), 1),
		"a bit turned":          bytes.Replace(object, []byte("\n \n"), []byte("\n\n"), 1),
		"spaces at line ends":   bytes.ReplaceAll(object, []byte(" \n"), []byte("\n")),
		"line ends of Windows":  bytes.ReplaceAll(object, []byte("\n"), []byte("\r\n")),
		"text behind it":        append(bytes.Clone(object), "more\n"...),
		"the mark without data": object[len("text")+1:],
	} {
		if data, m, ok := cutMark(broken); ok {
			t.Errorf("%s: got %q, %+v, want no mark", name, data, m)
		}
	}
}

func TestReadersOfTextDoNotSeeTheMark(t *testing.T) {
	for range 20 {
		var fromJSON, fromYAML struct{ Text string }
		err := json.Unmarshal(appendMark([]byte(`{"text": "a"}`), someMark()), &fromJSON)
		if err != nil || fromJSON.Text != "a" {
			t.Errorf("JSON: got %+v, %v", fromJSON, err)
		}

		for document, want := range map[string]string{
			"text: a":                 "a",
			"text: |\n  a\n  b\n":     "a\nb\n",
			"text: |-\n  a\n  b":      "a\nb",
			"text: >\n  a\n  b\n":     "a b\n",
			"---\ntext: a\n...\n":     "a",
			"text: a # remark\n":      "a",
			"{text: a,\n other: [1]}": "a",
		} {
			err := yaml.Unmarshal(appendMark([]byte(document), someMark()), &fromYAML)
			if err != nil || fromYAML.Text != want {
				t.Errorf("YAML %q: got %+v, %v, want %q", document, fromYAML, err, want)
			}
		}
	}

	if first, _, _ := strings.Cut(string(appendMark([]byte("name"), someMark())), "\n"); first != "name" {
		t.Errorf("the first line is %q, want name", first)
	}
}

func TestGuardsDoNotShareADigest(t *testing.T) {
	digests := texts.Distinct[string]{}
	for _, name := range texts.Alike() {
		for _, lock := range []string{name, strings.Repeat("long/", 50) + name, name + "/x"} {
			digest := guardDigest(lock)
			digests.Add(t, lock, string(digest[:]))
		}
	}
}
