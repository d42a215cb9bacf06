package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"unicode/utf8"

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
	"After a 500, a 507 or no response, retry the request unchanged until you get a 204, a 409 or a 412, or else release the locks. " +
	"Until then, do not read under any of them: the commit could be applied between two of your reads."

// commitInput is not validated against its schema, although its tags describe the API. huma would build an error for every
// flaw, each with a copy of the flawed value, so that a caller without a login could use up the member's memory.
type commitInput struct {
	Body struct {
		Locks shortList[lockChanges] `json:"locks" nullable:"false" doc:"1 to 25 locks that the caller holds exclusively."`
	}
}

// shortList is a JSON array of objects without unknown fields. Decoding stops at the first element that is too many for any commit.
type shortList[T any] []T

func (l *shortList[T]) UnmarshalJSON(text []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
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

type lockChanges struct {
	Sequencer string `json:"sequencer" doc:"The sequencer returned when the lock was acquired."`
	Revision  string `json:"fence_revision" pattern:"^[0-9]{1,18}$" doc:"The Fence-Revision of the last response about this lock."`

	Changes shortList[recordChange] `json:"changes,omitempty" doc:"The changes to this lock's records, at most one for each key."`
}

type recordChange struct {
	Key    string `json:"key" doc:"The key of the record, 1 to 1024 bytes of UTF-8."`
	Value  []byte `json:"value,omitempty" doc:"The new value, encoded in base64."`
	Delete bool   `json:"delete,omitempty" doc:"True, in place of a value, to delete the record if it exists."`
}

func (a *API) commit(ctx context.Context, in *commitInput) (*Fenced, error) {
	var batches []kvstore.Batch
	for _, lock := range in.Body.Locks {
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
		detail := fmt.Sprintf(`%q needs a "fence_revision": read any of its keys, and send the Fence-Revision of that response`, seq.Lock)
		return kvstore.Batch{}, newProblem(http.StatusBadRequest, "body", detail)
	}

	batch := kvstore.Batch{Sequencer: seq, FenceRevision: int64(revision)}
	for _, c := range in.Changes {
		switch {
		case c.Delete == (c.Value != nil):
			detail := fmt.Sprintf(`the change to %.100q of %q needs either a "value" or "delete": true`, c.Key, seq.Lock)
			return kvstore.Batch{}, newProblem(http.StatusBadRequest, "body", detail)
		case strings.ContainsRune(c.Key, utf8.RuneError): // the JSON decoder has replaced something, so this would be another key
			return kvstore.Batch{}, fmt.Errorf("%w: the key %.100q of %q is not valid UTF-8, or contains U+FFFD, which a commit cannot carry",
				fencing.ErrInvalidName, c.Key, seq.Lock)
		}
		batch.Changes = append(batch.Changes, kvstore.Change(c))
	}
	return batch, nil
}
