package kvimport

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// MaxValue is the largest request that a member can be configured to accept (cluster.Config).
	MaxValue = 10 << 20

	// maxText is the most JSON that one record can need: six bytes for each byte of its value, and the other fields.
	maxText = 6*MaxValue + 1<<20

	// readSize limits how far the decoder reads ahead, because those bytes are searched for line breaks at each record.
	readSize = 4 << 10

	wantList = `want the output of "fencelock kv list -o json"`
)

var errTooLarge = fmt.Errorf("the record is larger than the %d MiB that a member can accept", MaxValue>>20)

// InputError is a mistake in the input.
type InputError struct {
	Line int64
	Err  error
}

func (e *InputError) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

// record is a record of the input.
type record struct {
	kvstore.RecordName
	line  int64 // where it begins
	value []byte
}

func lineBreaks(text []byte) int64 { return int64(bytes.Count(text, []byte("\n"))) }

// source is the text that a decoder reads.
type source struct {
	text  io.Reader
	lines int64 // how many line breaks have been read
	room  int   // how many more bytes the current record may take
	err   error // why the text could not be read
}

func (s *source) Read(p []byte) (int, error) {
	if s.room <= 0 {
		return 0, errTooLarge
	}

	n, err := s.text.Read(p[:min(len(p), readSize)])
	if !errors.Is(err, io.EOF) {
		s.err = err
	}
	s.room -= n
	s.lines += lineBreaks(p[:n])
	return n, err
}

// decoder reads records from JSON. It accepts any sequence of lists and single records, as jq and cat produce them.
// It goes token by token, to know the line of a mistake.
type decoder struct {
	source *source
	json   *jsontext.Decoder
	lock   string // for the records that name none
}

func newDecoder(in io.Reader, lock string) *decoder {
	s := &source{text: input.Text(in), room: maxText}
	lenient := jsontext.NewDecoder(s, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true)) // record explains both
	return &decoder{source: s, json: lenient, lock: lock}
}

// line returns the number of the line that the decoder has reached.
func (d *decoder) line() int64 { return d.lineOf(d.json.UnreadBuffer()) }

// lineOf returns the number of the line on which ahead begins. That is the end of what the source has returned.
func (d *decoder) lineOf(ahead []byte) int64 { return d.source.lines - lineBreaks(ahead) + 1 }

func (d *decoder) errorf(format string, args ...any) error {
	return &InputError{d.line(), fmt.Errorf(format, args...)}
}

// explain returns the error for a failure of the JSON decoder.
func (d *decoder) explain(err error) error {
	switch {
	case d.source.err != nil:
		return d.source.err
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return d.errorf("the input ends in the middle of the list; export or copy it again")
	case errors.Is(err, errTooLarge):
		return d.errorf("%w", errTooLarge)
	}

	ahead := d.json.UnreadBuffer()
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		ahead, err = ahead[syntax.ByteOffset-d.json.InputOffset():], syntax.Err
	}

	line := d.lineOf(ahead) // before more is read
	switch {
	case d.continuesWith(ahead, "(the list is incomplete)"):
		err = errors.New(`"fencelock kv list" has failed here, so the list is incomplete; export it again`)
	case bytes.Contains(ahead, []byte{0}):
		err = fmt.Errorf("the input has zero bytes, as in a binary file or in UTF-16 without a byte order mark; %s, in UTF-8", wantList)
	default:
		err = fmt.Errorf("not valid JSON: %w; %s", err, wantList)
	}
	return &InputError{line, err}
}

// continuesWith reports whether text comes next in the input. The decoder's buffer, ahead, may end in the middle of it.
func (d *decoder) continuesWith(ahead []byte, text string) bool {
	if !bytes.HasPrefix(ahead, []byte(text[:1])) { // do not wait for more input in vain
		return false
	}
	next, _ := io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(ahead), d.source), int64(len(text))))
	return string(next) == text
}

// each calls f with each record, and stops at the first error.
func (d *decoder) each(f func(record) error) error {
	inList := false
	for first := true; ; first = false {
		d.source.room = maxText
		token, err := d.json.ReadToken()
		atEnd := errors.Is(err, io.EOF) && !inList
		switch {
		case atEnd && first: // most likely, the command before us in a pipe has failed
			return d.errorf("the input is empty; %s", wantList)
		case atEnd:
			return nil
		case err != nil:
			return d.explain(err)
		case token.Kind() == jsontext.KindBeginArray && !inList:
			inList = true
		case token.Kind() == jsontext.KindEndArray:
			inList = false
		case token.Kind() == jsontext.KindBeginObject:
			r, err := d.record()
			if err != nil {
				return err
			}
			if err := f(r); err != nil {
				return err
			}
		default:
			return d.errorf("%.40q is not a record; %s", token.String(), wantList)
		}
	}
}

// fieldNames are the fields of a record.
var fieldNames = []string{"lock", "key", "key_encoding", "value", "encoding", "revision"}

// field is one field of a record.
type field struct {
	line  int64 // 0 if the record lacks the field
	text  string
	isSet bool // not missing or null; jq writes null for a field that a record lacks
}

// record reads the rest of a record, after its opening brace.
func (d *decoder) record() (record, error) {
	line := d.line()
	fields := make(map[string]field, len(fieldNames))
	for {
		token, err := d.json.ReadToken()
		if err != nil {
			return record{}, d.explain(err)
		}
		if token.Kind() == jsontext.KindEndObject {
			return d.recordOf(line, fields)
		}

		name := token.String()
		if !slices.Contains(fieldNames, name) {
			return record{}, d.errorf("unknown field %.40q; a record has %s", name, strings.Join(fieldNames, ", "))
		}
		if _, seen := fields[name]; seen {
			return record{}, d.errorf("the record has the field %q twice", name)
		}

		raw, err := d.json.ReadValue()
		if err != nil {
			return record{}, d.explain(err)
		}
		f := field{line: d.line() - lineBreaks(raw)}
		if name != "revision" && raw.Kind() != jsontext.KindNull { // an imported record gets a new revision
			if f.text, err = unquote(raw); err != nil {
				return record{}, &InputError{f.line, fmt.Errorf("%q %w", name, err)}
			}
			f.isSet = true
		}
		fields[name] = f
	}
}

// unquote returns the string in a JSON value whose syntax is valid.
func unquote(raw jsontext.Value) (string, error) {
	switch {
	case raw.Kind() != jsontext.KindString:
		return "", errors.New("must be a string, in quotes")
	case !utf8.Valid(raw):
		return "", errors.New("is not valid UTF-8; save the file as UTF-8")
	}

	text, err := jsontext.AppendUnquote(nil, raw)
	if err != nil {
		return "", errors.New(`has half of a character, as a lone escape from \ud800 to \udfff; write binary data in base64`)
	}
	return string(text), nil
}

// recordOf checks and decodes the fields of the record that begins on a line.
func (d *decoder) recordOf(line int64, fields map[string]field) (record, error) {
	mistake := func(name string, err error) (record, error) {
		return record{}, &InputError{cmp.Or(fields[name].line, line), err}
	}

	for _, name := range []string{"key", "value"} {
		if !fields[name].isSet {
			return mistake(name, fmt.Errorf("the record has no %q; %s", name, wantList))
		}
	}
	if !fields["encoding"].isSet { // a default would store base64 as text, if a filter has dropped the field
		return mistake("encoding", errors.New(`the record has no "encoding"; keep that field, or add "encoding": "utf-8" for text`))
	}

	lock := d.lock
	switch named := fields["lock"]; {
	case !named.isSet && lock == "":
		return mistake("lock", errors.New(`the record names no lock, as in the list of a single lock; pass its name before the file`))
	case named.isSet && lock != "" && named.text != lock:
		return mistake("lock", fmt.Errorf("the record belongs to the lock %.60q, not to %q; omit that argument", named.text, lock))
	case named.isSet:
		lock = named.text
	}
	if err := fencing.CheckName(lock); err != nil {
		return mistake("lock", err)
	}

	for _, name := range []string{"key_encoding", "encoding"} {
		if f := fields[name]; f.isSet && f.text != "utf-8" && f.text != "base64" {
			return mistake(name, fmt.Errorf(`%q is %.40q; want "utf-8" or "base64"`, name, f.text))
		}
	}

	key, err := fields["key"].decode(fields["key_encoding"].text)
	if err != nil {
		return mistake("key", fmt.Errorf("the key is not valid base64: %w", err))
	}
	if err := fencing.CheckKey(string(key)); err != nil {
		return mistake("key", err)
	}
	if string(key) == keys.RunKey {
		return mistake("key", fmt.Errorf("the key %q is where a scheduled job keeps its last run; remove the record", key))
	}

	value, err := fields["value"].decode(fields["encoding"].text)
	if err != nil {
		return mistake("value", fmt.Errorf("the value is not valid base64: %w", err))
	}
	if len(value) > MaxValue {
		return mistake("value", errTooLarge)
	}
	return record{RecordName: kvstore.RecordName{Lock: lock, Key: string(key)}, line: line, value: value}, nil
}

func (f field) decode(encoding string) ([]byte, error) {
	if encoding == "base64" {
		return base64.StdEncoding.DecodeString(f.text)
	}
	return []byte(f.text), nil
}
