package gateway

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/danielgtaylor/huma/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

const commitPath = "/v1/commit"

// maxCommitBody has room for the largest commit: its values in base64, and its keys with every byte escaped.
const maxCommitBody = 2 << 20

const commitDescription = "All the changes are applied in one transaction, or none is. List every lock whose records you have read " +
	"to compute them, even one without changes. A commit spans at most 25 locks and 100 changes, and its values may add up to 1 MiB.\n\n" +
	"It is applied only if every sequencer holds its lock, and nothing has been written under any of the locks since its " +
	"fence_revision. So a delayed duplicate has no effect. If one lock is refused, the guard field of the problem names it. " +
	"After a success, the Fence-Revision header is the new revision of all the locks.\n\n" +
	"After a 5xx, a timeout or no response, retry the request unchanged until you get a 204, a 409 or a 412, " +
	"or else release the locks. Until then, do not read under any of them: the commit could be applied between two of your reads."

// commitInput has a raw body, which huma does not validate. It would build an error for every flaw, each with a copy
// of the flawed value, so that a caller without a login could use up the member's memory.
type commitInput struct {
	RawBody []byte
}

// commitBody is the body of a commit. Its tags only describe the API.
type commitBody struct {
	Locks shortList[lockChanges] `json:"locks" nullable:"false" doc:"1 to 25 locks that the caller holds exclusively."`
}

type lockChanges struct {
	Sequencer string `json:"sequencer" doc:"The sequencer returned when the lock was acquired."`
	Revision  string `json:"fence_revision" pattern:"^[0-9]{1,18}$" doc:"The Fence-Revision of the last response about this lock."`

	Changes shortList[recordChange] `json:"changes,omitempty" doc:"The changes to this lock's records, at most one for each key."`
}

type recordChange struct {
	Key    string  `json:"key" doc:"The key of the record, 1 to 1024 bytes of UTF-8."`
	Value  *string `json:"value,omitempty" encoding:"base64" doc:"The new value, encoded in base64."`
	Delete bool    `json:"delete,omitempty" doc:"True, in place of a value, to delete the record if it exists."`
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

func describeCommit(doc *huma.OpenAPI) {
	schema := doc.Components.Schemas.Schema(reflect.TypeFor[commitBody](), true, "")
	op := doc.Paths[commitPath].Post
	op.Description = commitDescription
	op.RequestBody.Content = map[string]*huma.MediaType{"application/json": {Schema: schema}}
}

func (a *API) commit(ctx context.Context, in *commitInput) (*Fenced, error) {
	if !json.Valid(in.RawBody) {
		return nil, badBody("the body is not valid JSON")
	}
	if !isUnicode(in.RawBody) {
		return nil, badBody("the body is not valid UTF-8, or escapes half of a surrogate pair")
	}
	var body commitBody
	if err := strictDecoder(in.RawBody).Decode(&body); err != nil {
		return nil, badBody("the body is not a commit: %.200s", err)
	}

	var batches []kvstore.Batch
	for _, lock := range body.Locks {
		batch, err := lock.batch()
		if err != nil {
			return nil, err
		}
		batches = append(batches, batch)
	}

	revision, err := kvstore.Commit(ctx, a.core, batches)
	if lock := kvstore.LockOf(err); lock != "" && errors.Is(err, rpctypes.ErrPermissionDenied) {
		return nil, deniedError{err, lock}
	}
	if err != nil {
		return nil, err
	}
	return &Fenced{revision}, nil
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

func (in lockChanges) batch() (kvstore.Batch, error) {
	if in.Sequencer == "" {
		return kvstore.Batch{}, fmt.Errorf("%w: a sequencer is empty: send the one that came with the lock", fencing.ErrMalformed)
	}
	seq, err := fencing.ParseSequencer(in.Sequencer)
	if err != nil {
		return kvstore.Batch{}, err
	}

	revision, err := strconv.ParseUint(in.Revision, 10, 63)
	if err != nil {
		const advice = "read any of its keys, and send the Fence-Revision of that response"
		return kvstore.Batch{}, badBody(`%q needs a "fence_revision": %s`, seq.Lock, advice)
	}

	batch := kvstore.Batch{Sequencer: seq, FenceRevision: int64(revision)}
	for _, c := range in.Changes {
		change, err := c.change()
		if err != nil {
			return kvstore.Batch{}, badBody("the change to %.100q of %q: %v", c.Key, seq.Lock, err)
		}
		batch.Changes = append(batch.Changes, change)
	}
	return batch, nil
}

func (in recordChange) change() (kvstore.Change, error) {
	switch {
	case in.Delete == (in.Value != nil):
		return kvstore.Change{}, errors.New(`it needs either a "value" or "delete": true`)
	case in.Delete:
		return kvstore.Change{Key: in.Key, Delete: true}, nil
	}

	value, err := base64.StdEncoding.DecodeString(*in.Value)
	if err != nil {
		return kvstore.Change{}, errors.New("the value is not valid base64")
	}
	return kvstore.Change{Key: in.Key, Value: value}, nil
}

func badBody(format string, args ...any) error {
	return newProblem(http.StatusBadRequest, "body", fmt.Sprintf(format, args...))
}
