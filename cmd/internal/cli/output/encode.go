package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"sigs.k8s.io/yaml"
)

// IncompleteLine ends the output of a list that has failed midway. It is neither JSON nor YAML, so that
// a parser cannot take the entries before it for the whole list.
const IncompleteLine = "(the list is incomplete)\n"

const (
	// pieceBytes is how much compact JSON is formatted at once. The conversion to YAML takes about 50 times the memory of its input.
	pieceBytes = 16 << 10

	// bufferBytes is how much output is collected for one write.
	bufferBytes = 64 << 10
)

// WriteJSON writes what json.MarshalIndent returns for v, and a newline. It does so piece by piece. If it fails
// after it has written a part, it ends with [IncompleteLine].
func WriteJSON(w io.Writer, v any) error {
	e := encoder{w: w}
	if list, ok := asList(v); ok {
		e.jsonMembers('[', e.marshalItems(list), ']', "")
	} else {
		e.jsonValue(e.marshal(v), "")
	}
	e.write("\n")
	return e.finish()
}

// WriteYAML is like [WriteJSON], but writes what sigs.k8s.io/yaml makes of that JSON.
func WriteYAML(w io.Writer, v any) error {
	e := encoder{w: w}
	if list, ok := asList(v); ok {
		e.yamlSequence(e.marshalItems(list), 0)
		return e.finish()
	}

	switch text := e.marshal(v); {
	case !isLong(text):
		e.yamlPiece(text, 0)
	case text[0] == '[':
		e.yamlSequence(members(text), 0)
	default:
		e.yamlMapping(text, 0)
	}
	return e.finish()
}

// asList returns v if its JSON is an array of one or more items that can be marshaled singly.
func asList(v any) (reflect.Value, bool) {
	list := reflect.ValueOf(v)
	_, custom := v.(json.Marshaler)
	return list, !custom && list.Kind() == reflect.Slice && list.Len() > 0 && list.Type().Elem().Kind() == reflect.Struct
}

// encoder formats compact JSON. It splits long arrays and objects at any depth, since a list may be a field of a result,
// like the holders of a shared lock. After an error, it writes nothing more.
type encoder struct {
	w       io.Writer
	pending []byte // the output that w has not seen yet
	begun   bool   // w has seen some output
	err     error
	dash    int // if not 0, the next line of YAML begins an item of a sequence, and has this indent
}

func (e *encoder) write(text string) {
	if e.err != nil {
		return
	}

	e.pending = append(e.pending, text...)
	if len(e.pending) >= bufferBytes {
		_, e.err = e.w.Write(e.pending)
		e.pending = e.pending[:0]
		e.begun = true
	}
}

func (e *encoder) finish() error {
	switch {
	case e.err == nil:
		_, e.err = e.w.Write(e.pending)
	case e.begun:
		_, _ = io.WriteString(e.w, "\n"+IncompleteLine) // e.err says more than a failure to write would
	}
	return e.err
}

func (e *encoder) marshal(v any) (text []byte) {
	text, e.err = json.Marshal(v)
	return text
}

func (e *encoder) marshalItems(list reflect.Value) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for i := 0; i < list.Len() && e.err == nil; i++ {
			if text := e.marshal(list.Index(i).Addr().Interface()); e.err != nil || !yield(text) {
				return
			}
		}
	}
}

func (e *encoder) jsonValue(text []byte, indent string) {
	switch {
	case e.err != nil:
	case isLong(text):
		e.jsonMembers(text[0], members(text), text[len(text)-1], indent)
	default:
		var indented bytes.Buffer
		e.err = json.Indent(&indented, text, indent, "  ")
		e.write(indented.String())
	}
}

// jsonMembers writes an array or an object that is not empty.
func (e *encoder) jsonMembers(opening byte, all iter.Seq[[]byte], closing byte, indent string) {
	before := string(opening)
	for member := range all {
		e.write(before + "\n  " + indent)
		before = ","
		if opening == '{' {
			var key []byte
			key, member = cutField(member)
			e.write(string(key) + ": ")
		}
		e.jsonValue(member, indent+"  ")
	}
	e.write("\n" + indent + string(closing))
}

// yamlSequence writes one or more items, whose dashes are indented by depth levels.
func (e *encoder) yamlSequence(items iter.Seq[[]byte], depth int) {
	var batch []byte
	flush := func() {
		if len(batch) > 0 {
			e.yamlPiece(slices.Concat([]byte("["), batch[1:], []byte("]")), depth)
			batch = batch[:0]
		}
	}

	for item := range items {
		if isLong(item) && item[0] == '{' {
			flush()
			e.dash = 2 * (depth + 1)
			e.yamlMapping(item, depth+1)
			continue
		}

		batch = append(append(batch, ','), item...)
		if len(batch) > pieceBytes {
			flush()
		}
	}
	flush()
}

// yamlMapping writes an object that is not empty, with its keys indented by depth levels. It assumes that an object with
// a long field is a struct, whose keys need no quotes, and sort in YAML as they do as bytes.
func (e *encoder) yamlMapping(object []byte, depth int) {
	fields := slices.Collect(members(object))
	hasLongValue := func(field []byte) bool {
		_, value := cutField(field)
		return isLong(value)
	}
	if !slices.ContainsFunc(fields, hasLongValue) {
		e.yamlPiece(object, depth)
		return
	}

	slices.SortFunc(fields, bytes.Compare) // a key's closing quote sorts before the characters of a longer key
	for _, field := range fields {
		key, value := cutField(field)
		if !isLong(value) {
			e.yamlPiece(slices.Concat([]byte("{"), field, []byte("}")), depth)
			continue
		}

		e.yamlLines(strings.Repeat("  ", depth) + string(key[1:len(key)-1]) + ":\n")
		if value[0] == '[' {
			e.yamlSequence(members(value), depth) // a sequence is not indented below its key
		} else {
			e.yamlMapping(value, depth+1)
		}
	}
}

// yamlPiece converts a piece at once. Where long strings are folded depends on their column, so it cannot indent the result.
// Instead, it nests the piece in as many mappings as give it that indent, and leaves out their lines.
func (e *encoder) yamlPiece(text []byte, depth int) {
	if e.err != nil {
		return
	}
	if text[0] == '[' && depth > 0 {
		depth++
	}

	// JSON allows some characters in a string that a YAML parser refuses or takes for a line break.
	nested := []byte(strings.Repeat(`{"k":`, depth))
	for _, r := range string(text) {
		if unicode.IsControl(r) || r == 0xfffe || r == 0xffff {
			nested = fmt.Appendf(nested, `\u%04x`, r)
		} else {
			nested = utf8.AppendRune(nested, r)
		}
	}
	nested = append(nested, strings.Repeat("}", depth)...)

	converted, err := yaml.JSONToYAML(nested)
	if err != nil {
		e.err = err
		return
	}
	e.yamlLines(strings.SplitN(string(converted), "\n", depth+1)[depth])
}

func (e *encoder) yamlLines(lines string) {
	if e.dash > 0 {
		lines = lines[:e.dash-2] + "- " + lines[e.dash:]
		e.dash = 0
	}
	e.write(lines)
}

// isLong reports whether text is an array or an object that is too long for one piece.
func isLong(text []byte) bool { return len(text) > pieceBytes && (text[0] == '[' || text[0] == '{') }

// members yields the items of an array or the fields of an object, which must be compact, valid and not empty.
// Unlike package json, it does not copy them.
func members(text []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		start, depth := 1, 0
		for i := start; i < len(text)-1; i++ {
			switch text[i] {
			case '"':
				i += stringLength(text[i:]) - 1
			case '[', '{':
				depth++
			case ']', '}':
				depth--
			case ',':
				if depth > 0 {
					continue
				}
				if !yield(text[start:i]) {
					return
				}
				start = i + 1
			}
		}
		yield(text[start : len(text)-1])
	}
}

// cutField splits an object's field into its key, with the quotes, and its value.
func cutField(field []byte) (key, value []byte) {
	n := stringLength(field)
	return field[:n], field[n+1:]
}

// stringLength returns the length of the JSON string with which text begins, with the quotes.
func stringLength(text []byte) int {
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i + 1
}
