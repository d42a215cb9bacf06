package httpapi

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/fencing"
)

// LockState is the state of a lock at one revision.
type LockState struct {
	Name     string        `json:"name"`
	Holders  []ClaimState  `json:"holders" doc:"One, or several that share the lock. None: it is free."`
	Waiters  []ClaimState  `json:"waiters" doc:"In the order in which they will hold."`
	Omitted  int           `json:"omitted,omitempty" doc:"Claims at the end of the queue that are left out, beyond 1 MiB."`
	Fence    fencing.Token `json:"fence,omitzero" doc:"The highest token that has written behind the lock."`
	Revision int64         `json:"revision" doc:"Of the store, when this was read."`
	Limit    int           `json:"limit,omitempty" doc:"How many may hold the semaphore at once."`
	Why      string        `json:"why,omitempty" doc:"Why the lock does not move, in one sentence, if there is something to say. Only for a single lock."`
}

// ClaimState is the state of a claim in a lock's queue.
type ClaimState struct {
	Token  fencing.Token     `json:"token"`
	Owner  string            `json:"owner"`
	Mode   string            `json:"mode" enum:"exclusive,shared"`
	Kind   string            `json:"kind,omitempty" enum:"hold,reservation" doc:"Absent if the claim belongs to a session."`
	Reason string            `json:"reason,omitempty" doc:"Why the hold or reservation was taken."`
	Since  time.Time         `json:"since,omitzero"`
	Labels map[string]string `json:"labels,omitempty" doc:"Chosen by the owner."`
	Left   int64             `json:"ttl_left,omitempty" doc:"Seconds until the claim ends, if it is not renewed. Only for a single lock."`
}

// maxClaimBytes limits the claims that are shown of one lock. A page of locks ends with the
// one that takes it beyond this size.
const maxClaimBytes = 1 << 20

// lockState returns the state of a lock, and the size of its claims in JSON.
func lockState(info client.LockInfo, sessions map[int64]diagnose.Session) (state LockState, size int) {
	state = LockState{Name: info.Name, Fence: info.Fence, Revision: info.Revision}
	states := func(claims []client.Claim) []ClaimState {
		list := []ClaimState{}
		for _, c := range claims {
			if size >= maxClaimBytes {
				break
			}
			one := ClaimState{c.Token, c.Owner, c.Mode, c.Kind, c.Reason, c.Since, c.Labels, sessions[c.Lease].Left}
			encoded, _ := json.Marshal(one) // cannot fail for a claim that was decoded
			size += len(encoded)
			list = append(list, one)
		}
		state.Omitted += len(claims) - len(list)
		return list
	}
	state.Holders = states(info.Holders)
	state.Waiters = states(info.Waiters)
	return state, size
}

type inspectInput struct {
	LockPath
	Semaphore bool `query:"semaphore" doc:"Show the semaphore of that name, and not the lock."`
}

type lockOutput struct{ Body LockState }

type locksInput struct {
	Prefix string `query:"prefix" doc:"The beginning of the names."`
	After  string `query:"after" maxLength:"255" doc:"Cursor: the next value of the previous page."`
	Limit  int    `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"A page has fewer locks if their claims take more than 1 MiB."`
}

type locksOutput struct {
	Body struct {
		Locks []LockState `json:"locks"`
		Next  string      `json:"next,omitempty" doc:"Where the next page begins. Empty: this was the last."`
	}
}

type breakInput struct {
	LockPath
	Token string `query:"token" required:"true" doc:"Of the claim to break."`
}

type breakOutput struct {
	Body struct {
		Lock      string        `json:"lock"`
		Token     fencing.Token `json:"token"`
		Owner     string        `json:"owner"`
		Fenced    []string      `json:"fenced" doc:"What refuses the claim's owner from now on."`
		NotFenced []string      `json:"not_fenced" doc:"What refuses it from the next holder's first operation on."`
	}
}

func (a *API) inspect(ctx context.Context, in *inspectInput) (*lockOutput, error) {
	if in.Semaphore {
		s, err := a.client.InspectSemaphore(ctx, in.Lock)
		info := client.LockInfo{Name: s.Name, Holders: s.Holders, Waiters: s.Waiters, Revision: s.Revision}
		state, _ := lockState(info, diagnose.Sessions(ctx, a.client, s.Holders, s.Waiters))
		state.Limit = s.Limit
		return &lockOutput{state}, err
	}
	info, err := a.client.Inspect(ctx, in.Lock)
	if err != nil {
		return nil, err
	}
	report := diagnose.Lock(ctx, a.client, info)
	state, _ := lockState(info, report.Sessions)
	state.Why = report.Why
	return &lockOutput{state}, nil
}

func (a *API) listLocks(ctx context.Context, in *locksInput) (*locksOutput, error) {
	out := &locksOutput{}
	out.Body.Locks = []LockState{}
	total := 0
	for info, err := range a.client.LocksAfter(ctx, in.Prefix, in.After) {
		if err != nil {
			return nil, err
		}
		if n := len(out.Body.Locks); n == in.Limit || total >= maxClaimBytes {
			out.Body.Next = out.Body.Locks[n-1].Name
			break
		}
		state, size := lockState(info, nil)
		out.Body.Locks = append(out.Body.Locks, state)
		total += size
	}
	return out, nil
}

func (a *API) breakLock(ctx context.Context, in *breakInput) (*breakOutput, error) {
	token, err := fencing.ParseToken(in.Token)
	if err != nil {
		return nil, err
	}
	info, err := a.client.Inspect(ctx, in.Lock)
	if err == nil {
		err = a.client.Break(ctx, in.Lock, token)
	}
	if err != nil {
		return nil, err
	}
	out := &breakOutput{}
	out.Body.Lock, out.Body.Token, out.Body.Fenced, out.Body.NotFenced = in.Lock, token, []string{}, []string{}
	for i, c := range slices.Concat(info.Holders, info.Waiters) {
		if c.Token != token {
			continue
		}
		if out.Body.Owner = c.Owner; i < len(info.Holders) && c.Exclusive() {
			out.Body.Fenced = []string{"records of the HTTP API and of fencelock kv"}
			out.Body.NotFenced = []string{"SQL databases", "Redis", "files", "services"}
		}
	}
	return out, nil
}
