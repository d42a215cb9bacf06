package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/httpfence"
	"github.com/fencelock/fencelock/fencing/kv"
)

const (
	applyTTL = 12 * time.Hour // Terraform does not renew its locks
	maxState = 1 << 20        // bytes
	stateKey = "state"
	infoKey  = "terraform" // the claim's label that holds Terraform's lock info
)

// backend answers Terraform. It remembers nothing, so several may serve behind one address.
//
// Terraform retries its requests, so a duplicate may arrive at any later time. Two rules make it harmless:
//
//  1. A lock ID gets one token, ever. Once that hold has ended, the ID can neither lock, unlock nor write.
//  2. The states that are written with one ID must have rising serials.
type backend struct {
	client *client.Client
}

// lockInfo holds the fields of Terraform's lock info that the backend uses.
type lockInfo struct{ ID, Operation, Who string }

// grant is the record of a lock ID. It is kept after the unlock.
type grant struct {
	Token  fencing.Token
	Serial int64 // of the last state that it has written, or -1
}

func grantKey(id string) string { return "grants/" + id }

func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	lock := "terraform" + r.URL.Path
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxState))
	if err != nil {
		http.Error(w, err.Error(), http.StatusRequestEntityTooLarge)
		return
	}

	switch r.Method {
	case http.MethodGet:
		err = b.read(r.Context(), w, lock)
	case http.MethodPost:
		err = b.write(r.Context(), lock, r.URL.Query().Get("ID"), body)
	case "LOCK":
		err = b.lock(r.Context(), lock, body)
	case "UNLOCK":
		err = b.unlock(r.Context(), lock, body)
	default: // DELETE too: it has no ID, so a late one would delete somebody else's state
		http.Error(w, "", http.StatusMethodNotAllowed)
	}

	if locked, ok := errors.AsType[*client.LockedError](err); ok && locked.Holder.Token.Valid() { // or else 500, and Terraform retries
		http.Error(w, locked.Holder.Labels[infoKey], http.StatusLocked) // Terraform shows it
	} else if err != nil {
		httpfence.WriteError(w, err)
	}
}

// read returns the state. Terraform reads it without a lock, too.
func (b *backend) read(ctx context.Context, w http.ResponseWriter, lock string) error {
	state, err := b.client.Peek(ctx, lock, stateKey)
	switch {
	case err != nil:
		return err
	case !state.Found:
		w.WriteHeader(http.StatusNoContent)
	default:
		_, _ = w.Write(state.Value)
	}
	return nil
}

// write stores the state under the token of the apply's own lock.
func (b *backend) write(ctx context.Context, lock, id string, state []byte) error {
	var next struct{ Serial *int64 }
	if err := json.Unmarshal(state, &next); err != nil || next.Serial == nil {
		return fmt.Errorf("write: %w: want a state with a serial", fencing.ErrMalformed)
	}
	seq, err := b.sequencer(ctx, lock, id)
	if err != nil {
		return err
	}

	return b.updateGrant(ctx, seq, id, func(tx kv.Tx, g *grant) error {
		if *next.Serial > g.Serial {
			g.Serial = *next.Serial
			return tx.Put(stateKey, state)
		}

		current, err := tx.Get(stateKey)
		if err != nil || bytes.Equal(current, state) { // a retry of the last write succeeds
			return err
		}
		return fmt.Errorf("%w: this apply has already written serial %d", fencing.ErrStale, g.Serial)
	})
}

// lock takes the lock, or confirms that an earlier request with the same ID has it.
func (b *backend) lock(ctx context.Context, lock string, body []byte) error {
	info, err := parseInfo(body)
	if err != nil {
		return err
	}

	seq, err := b.sequencer(ctx, lock, info.ID)
	if errors.Is(err, fencing.ErrNotHeld) {
		seq, err = b.acquire(ctx, lock, info, string(body))
	}
	if err != nil {
		return err
	}

	_, err = hold.Renew(ctx, b.client, seq, applyTTL) // fails if the hold has ended
	return err
}

// acquire takes the lock for a new ID, and records its token. The TTL is only a minute, in case the process
// dies between the two steps: nobody could unlock a hold that is not recorded.
func (b *backend) acquire(ctx context.Context, lock string, info lockInfo, label string) (fencing.Sequencer, error) {
	held, err := hold.Acquire(ctx, b.client, hold.Request{
		Name:   lock,
		TTL:    time.Minute,
		Owner:  info.Who,
		Reason: info.Operation,
		Labels: map[string]string{infoKey: label},
	})
	if locked, ok := errors.AsType[*client.LockedError](err); ok && locked.Holder.Labels[infoKey] == label {
		held.Sequencer = fencing.Sequencer{Lock: lock, Token: locked.Holder.Token} // a duplicate came first
	} else if err != nil {
		return fencing.Sequencer{}, err
	}

	err = b.updateGrant(ctx, held.Sequencer, info.ID, func(kv.Tx, *grant) error { return nil })
	if errors.Is(err, fencing.ErrNotHeld) { // a duplicate has locked and unlocked since this request began
		_ = hold.Release(ctx, b.client, held.Sequencer)
	}
	return held.Sequencer, err
}

// unlock releases the ID's own hold, and no other. It succeeds if the hold has already ended.
func (b *backend) unlock(ctx context.Context, lock string, body []byte) error {
	info, err := parseInfo(body)
	if err != nil {
		return err
	}
	seq, err := b.sequencer(ctx, lock, info.ID)
	if err != nil {
		return err
	}

	if err := hold.Release(ctx, b.client, seq); !errors.Is(err, fencing.ErrNotHeld) {
		return err
	}
	return nil
}

// sequencer returns the sequencer of an ID's hold, even if the hold has ended. If the ID never had the lock, the error is ErrNotHeld.
func (b *backend) sequencer(ctx context.Context, lock, id string) (fencing.Sequencer, error) {
	record, err := b.client.Peek(ctx, lock, grantKey(id))
	if err != nil {
		return fencing.Sequencer{}, err
	}
	if !record.Found {
		return fencing.Sequencer{}, fmt.Errorf("%w: the state was never locked with the ID %q", fencing.ErrNotHeld, id)
	}

	var g grant
	err = json.Unmarshal(record.Value, &g)
	return fencing.Sequencer{Lock: lock, Token: g.Token}, err
}

// updateGrant commits fn's changes together with an ID's grant, behind the fence. A new ID gets the token of seq.
func (b *backend) updateGrant(ctx context.Context, seq fencing.Sequencer, id string, fn func(kv.Tx, *grant) error) error {
	records, err := b.client.KV(seq)
	if err != nil {
		return err
	}

	return records.Update(ctx, func(_ context.Context, tx kv.Tx) error {
		g := grant{Token: seq.Token, Serial: -1}
		value, err := tx.Get(grantKey(id))
		if value != nil {
			err = json.Unmarshal(value, &g)
		}
		if err != nil {
			return err
		}
		if g.Token != seq.Token {
			return fmt.Errorf("%w: the lock with the ID %q has ended", fencing.ErrNotHeld, id)
		}

		if err := fn(tx, &g); err != nil {
			return err
		}
		value, _ = json.Marshal(g) // two numbers
		return tx.Put(grantKey(id), value)
	})
}

func parseInfo(body []byte) (info lockInfo, _ error) {
	if err := json.Unmarshal(body, &info); err != nil || info.ID == "" {
		const advice = `want Terraform's lock info with an ID; to unlock by force, use "fencelock break"`
		return info, fmt.Errorf("%w: %s", fencing.ErrMalformed, advice)
	}
	return info, nil
}
