package gateway

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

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
	"After a 500, a 507 or no response, retry the request unchanged until you get a 204, a 409 or a 412, or else release the locks. " +
	"Until then, do not read under any of them: the commit could be applied between two of your reads."

type commitInput struct {
	Body struct {
		Locks []lockChanges `json:"locks" nullable:"false" doc:"1 to 25 locks that the caller holds exclusively."`
	}
}

type lockChanges struct {
	Sequencer string         `json:"sequencer" doc:"The sequencer returned when the lock was acquired."`
	Revision  string         `json:"fence_revision" pattern:"^[0-9]{1,18}$" doc:"The Fence-Revision of the last response about this lock."`
	Changes   []recordChange `json:"changes" doc:"The changes to this lock's records, at most one for each key."`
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

	batch := kvstore.Batch{Sequencer: seq, FenceRevision: Bound{in.Revision}.revision()}
	for _, c := range in.Changes {
		switch {
		case c.Delete == (c.Value != nil):
			detail := fmt.Sprintf(`the change to %.100q of %q needs either a "value" or "delete": true`, c.Key, seq.Lock)
			return kvstore.Batch{}, newProblem(http.StatusBadRequest, "body", detail)
		case strings.ContainsRune(c.Key, utf8.RuneError): // the JSON decoder has replaced something, so this would be another key
			return kvstore.Batch{}, fmt.Errorf("%w: the key %.100q of %q is not valid UTF-8, or contains U+FFFD: write it with PUT",
				fencing.ErrInvalidName, c.Key, seq.Lock)
		}
		batch.Changes = append(batch.Changes, kvstore.Change(c))
	}
	return batch, nil
}
