package gateway

// This file decodes the JSON bodies of requests.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/danielgtaylor/huma/v2"

	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/input"
)

func takesJSON(path string) bool {
	return path == commitPath || path == readUpdatePath || path == commitUpdatePath
}

// JSONInput is a raw body, which huma does not validate. It would build an error for every flaw, each with a copy
// of the flawed value, so that a caller without a login could use up the member's memory.
type JSONInput struct {
	RawBody []byte
}

// decode decodes the body. what names the kind of request in errors.
func (in JSONInput) decode(body any, what string) error {
	text := input.Decode(in.RawBody)
	if !json.Valid(text) {
		return badBody("the body is not valid JSON")
	}
	if !isUnicode(text) {
		return badBody("the body is not valid UTF-8, or escapes half of a surrogate pair")
	}
	if err := strictDecoder(text).Decode(body); err != nil {
		return badBody("the body is not %s: %.200s", what, err)
	}
	return nil
}

// describeBody adds the schema of a [JSONInput], and the operation's description.
func describeBody[Body any](doc *huma.OpenAPI, path, description string) {
	schema := doc.Components.Schemas.Schema(reflect.TypeFor[Body](), true, "")
	op := doc.Paths[path].Post
	op.Description = description
	op.RequestBody.Content = map[string]*huma.MediaType{"application/json": {Schema: schema}}
}

// shortList is a JSON array. Decoding stops at the first element that is too many for any commit.
type shortList[T any] []T

func (l *shortList[T]) UnmarshalJSON(text []byte) error {
	decoder := strictDecoder(text)
	if first, err := decoder.Token(); err != nil || (first != json.Delim('[') && first != nil) {
		return errors.New("locks and changes must be arrays")
	}

	for decoder.More() && len(*l) <= kv.MaxChanges {
		var element T
		if err := decoder.Decode(&element); err != nil {
			return err
		}
		*l = append(*l, element)
	}
	return nil
}

// strictDecoder refuses unknown fields, so that a misspelled one cannot leave out a change.
func strictDecoder(text []byte) *json.Decoder {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder
}

// isUnicode reports whether valid JSON can be decoded without loss. The decoder replaces anything else with U+FFFD, so that
// different keys would name the same record.
func isUnicode(text []byte) bool {
	var high rune // the first half of a surrogate pair, if that was the last character
	for i := 0; i < len(text); i++ {
		var escaped rune
		if text[i] == '\\' {
			i++
			if text[i] == 'u' {
				code, _ := strconv.ParseUint(string(text[i+1:i+5]), 16, 16) // valid JSON has four digits here
				escaped = rune(code)
				i += 4
			}
		}

		switch {
		case high != 0 && utf16.DecodeRune(high, escaped) == utf8.RuneError:
			return false
		case high == 0 && utf16.IsSurrogate(escaped):
			high = escaped
		default:
			high = 0
		}
	}
	return utf8.Valid(text)
}

func badBody(format string, args ...any) error {
	return newProblem(http.StatusBadRequest, "body", fmt.Sprintf(format, args...))
}
