package gateway

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"

	"github.com/fencelock/fencelock/fencing"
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

func (a *API) commit(ctx context.Context, in *JSONInput) (*Fenced, error) {
	var body commitBody
	if err := in.decode(&body, "a commit"); err != nil {
		return nil, err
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
	if err != nil {
		return nil, withDeniedLock(err)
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
		const advice = "read any of its keys, and send the Fence-Revision of that response"
		return kvstore.Batch{}, badBody(`%q needs a "fence_revision": %s`, seq.Lock, advice)
	}

	changes, err := parseChanges(seq.Lock, in.Changes)
	return kvstore.Batch{Sequencer: seq, FenceRevision: int64(revision), Changes: changes}, err
}

func parseChanges(lock string, given []recordChange) (changes []kvstore.Change, _ error) {
	for _, c := range given {
		change, err := c.change()
		if err != nil {
			return nil, badBody("the change to %.100q of %.255q: %v", c.Key, lock, err)
		}
		changes = append(changes, change)
	}
	return changes, nil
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
