package gateway

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

// maxClaimBytes limits the size of the claims that are shown for one lock. It also limits a page of locks,
// which ends once its claims add up to this size.
const maxClaimBytes = 1 << 20

// truncate drops the claims of a lock that exceed maxClaimBytes, and returns the size of the
// remaining claims in JSON.
func truncate(l *diagnose.Lock) (size int) {
	keep := func(claims []diagnose.Claim) []diagnose.Claim {
		n := 0
		for ; n < len(claims) && size < maxClaimBytes; n++ {
			encoded, _ := json.Marshal(claims[n]) // cannot fail for a claim that was decoded
			size += len(encoded)
		}
		l.Omitted += len(claims) - n
		return claims[:n]
	}

	l.Holders = keep(l.Holders)
	l.Waiters = keep(l.Waiters)
	return size
}

type inspectInput struct {
	LockPath
	Semaphore bool `query:"semaphore" doc:"Inspect the semaphore with this name instead of the lock."`
}

type inspectOutput struct{ Body diagnose.Report }

func (a *API) inspect(ctx context.Context, in *inspectInput) (*inspectOutput, error) {
	var report diagnose.Report
	var err error
	if in.Semaphore {
		report, err = diagnose.InspectSemaphore(ctx, a.core, in.Lock)
	} else {
		report, err = diagnose.Inspect(ctx, a.core, callerOf(ctx).user, in.Lock)
	}
	if err != nil {
		return nil, err
	}

	truncate(&report.Lock)
	return &inspectOutput{report}, nil
}

type locksInput struct {
	Prefix string `query:"prefix" doc:"List only the locks whose names begin with this prefix."`
	After  string `query:"after" maxLength:"255" doc:"Cursor: the next value of the previous page."`
	Limit  int    `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Locks per page; fewer if their claims exceed 1 MiB."`
}

type lockPage struct {
	Locks []diagnose.Lock `json:"locks"`
	Next  string          `json:"next,omitempty" doc:"The cursor for the next page. Absent on the last page."`
}

type locksOutput struct{ Body lockPage }

func (a *API) listLocks(ctx context.Context, in *locksInput) (*locksOutput, error) {
	page := lockPage{Locks: []diagnose.Lock{}}
	size := 0
	for info, err := range inspect.LocksAfter(ctx, a.core, in.Prefix, in.After) {
		if err != nil {
			return nil, err
		}
		if n := len(page.Locks); n == in.Limit || size >= maxClaimBytes {
			page.Next = page.Locks[n-1].Name
			break
		}

		l := diagnose.LockOf(info, nil)
		size += truncate(&l)
		page.Locks = append(page.Locks, l)
	}
	return &locksOutput{page}, nil
}

type breakInput struct {
	LockPath
	Token     string `query:"token" required:"true" doc:"The token of the claim to break."`
	Reason    string `query:"reason" doc:"The reason, shown to the holder and in the history. One line of at most 512 bytes."`
	Semaphore bool   `query:"semaphore" doc:"Break a claim on the semaphore with this name instead of the lock."`
}

type brokenClaim struct {
	Lock      string        `json:"lock"`
	Token     fencing.Token `json:"token"`
	Owner     string        `json:"owner"`
	Fenced    []string      `json:"fenced" doc:"Resources that refuse the broken claim's token from now on."`
	NotFenced []string      `json:"not_fenced" doc:"Resources that refuse it only after the next holder has accessed them."`
}

type breakOutput struct{ Body brokenClaim }

func (a *API) breakLock(ctx context.Context, in *breakInput) (*breakOutput, error) {
	token, err := fencing.ParseToken(in.Token)
	if err != nil {
		return nil, err
	}

	read := inspect.Lock
	if in.Semaphore {
		read = inspect.Semaphore
	}
	info, err := read(ctx, a.core, in.Lock)
	if err != nil {
		return nil, err
	}

	req := breaks.Request{Name: in.Lock, Semaphore: in.Semaphore, Token: token, Reason: in.Reason, By: callerOf(ctx).address}
	if err := breaks.Break(ctx, a.core, req); err != nil {
		return nil, err
	}

	broken := brokenClaim{Lock: in.Lock, Token: token, Fenced: []string{}, NotFenced: []string{}}
	for i, c := range slices.Concat(info.Holders, info.Waiters) {
		if c.Token != token {
			continue
		}
		broken.Owner = c.Owner
		if i < len(info.Holders) && c.Exclusive() && !in.Semaphore {
			broken.Fenced = []string{"records of the HTTP API and of fencelock kv"}
			broken.NotFenced = []string{"SQL databases", "Redis", "files", "services"}
		}
	}
	return &breakOutput{broken}, nil
}
