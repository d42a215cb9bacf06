package httpapi

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2/sse"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// LockState is the state of a lock at one revision.
type LockState struct {
	Name     string        `json:"name"`
	Holders  []ClaimState  `json:"holders" doc:"One, or several that share the lock. None: it is free."`
	Waiters  []ClaimState  `json:"waiters" doc:"In the order in which they will hold."`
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

func lockState(info client.LockInfo, sessions map[int64]diagnose.Session) LockState {
	states := func(claims []client.Claim) []ClaimState {
		list := []ClaimState{}
		for _, c := range claims {
			list = append(list, ClaimState{c.Token, c.Owner, c.Mode, c.Kind, c.Reason, c.Since, c.Labels, sessions[c.Lease].Left})
		}
		return list
	}
	return LockState{Name: info.Name, Holders: states(info.Holders), Waiters: states(info.Waiters), Fence: info.Fence, Revision: info.Revision}
}

type inspectInput struct {
	LockPath
	Semaphore bool `query:"semaphore" doc:"Show the semaphore of that name, and not the lock."`
}

type lockOutput struct{ Body LockState }

type locksInput struct {
	Prefix string `query:"prefix" doc:"The beginning of the names."`
	After  string `query:"after" doc:"The next of the page before."`
	Limit  int    `query:"limit" default:"100" minimum:"1" maximum:"1000"`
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
		out := &lockOutput{lockState(info, diagnose.Sessions(ctx, a.client, s.Holders, s.Waiters))}
		out.Body.Limit = s.Limit
		return out, err
	}
	info, err := a.client.Inspect(ctx, in.Lock)
	if err != nil {
		return nil, err
	}
	report := diagnose.Lock(ctx, a.client, info)
	out := &lockOutput{lockState(info, report.Sessions)}
	out.Body.Why = report.Why
	return out, nil
}

func (a *API) listLocks(ctx context.Context, in *locksInput) (*locksOutput, error) {
	out := &locksOutput{}
	out.Body.Locks = []LockState{}
	queue := a.space.Queue // locks are sorted by the keys of their queues
	for info, err := range a.client.Locks(ctx, in.Prefix) {
		switch {
		case err != nil:
			return nil, err
		case in.After != "" && queue(info.Name) <= queue(in.After):
			continue
		case len(out.Body.Locks) == in.Limit:
			out.Body.Next = out.Body.Locks[in.Limit-1].Name
			return out, nil
		}
		out.Body.Locks = append(out.Body.Locks, lockState(info, nil))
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

// Change is one event of a lock.
type Change struct {
	Kind  string        `json:"kind" enum:"waiting,acquired,released,withdrawn,lost,broken"`
	Lock  string        `json:"lock"`
	Token fencing.Token `json:"token"`
	Owner string        `json:"owner"`
}

// Alive shows that the stream is still open. It is the first event, and is then sent
// regularly.
type Alive struct{}

// Failed is the last event of a stream that the cluster has ended.
type Failed struct {
	Detail string `json:"detail"`
}

const beat = 15 * time.Second // proxies close connections that are silent for longer

func (a *API) events(ctx context.Context, in *struct {
	Prefix string `query:"prefix" doc:"The beginning of the locks' names."`
}, send sse.Sender) {
	ctx, cancel := context.WithCancel(ctx)
	var mu sync.Mutex
	tell := func(data any, id int64) bool {
		mu.Lock()
		defer mu.Unlock()
		return ctx.Err() == nil && send(sse.Message{ID: int(id), Data: data}) == nil
	}
	var beats sync.WaitGroup
	defer beats.Wait()
	defer cancel()
	beats.Go(func() {
		defer cancel() // the caller has gone away, or may not read this any more
		for tell(Alive{}, 0) && outcome.Pause(ctx, beat) {
			// A member forgets a login that is not used for five minutes. A watch is no use.
			_, err := a.client.Etcd().Get(ctx, a.space.Locks(in.Prefix), clientv3.WithPrefix(), clientv3.WithLimit(1), clientv3.WithKeysOnly())
			if denied(err) || errors.Is(err, rpctypes.ErrPermissionDenied) {
				tell(Failed{a.answer(ctx, err).Detail}, 0)
				return
			}
		}
	})
	for e, err := range a.client.Watch(ctx, in.Prefix) {
		if err != nil {
			tell(Failed{a.answer(ctx, err).Detail}, 0)
		} else if !tell(Change{string(e.Kind), e.Claim.Lock, e.Claim.Token, e.Claim.Owner}, e.Revision) {
			return
		}
	}
}
