package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/holds"
	"github.com/fencelock/fencelock/fencing"
)

// LockPath is the part of a path that names a lock. It is exported, like the types below,
// because huma ignores unexported embedded fields.
type LockPath struct {
	Lock string `path:"lock" maxLength:"255" doc:"The lock's name. It may have slashes."`
}

// Holder is the header that carries the caller's sequencer.
type Holder struct {
	Token string `header:"Fencing-Token" doc:"As the lock was granted with it."`
}

// ref parses the header and checks that it belongs to the lock in the path.
func (in Holder) ref(lock string) (holds.Ref, error) {
	ref, err := holds.ParseRef(in.Token)
	if err == nil {
		err = ref.CheckGuard(lock)
	}
	return ref, err
}

// Claimed identifies one of the claims that a caller may have on a lock.
type Claimed struct {
	ID     string `query:"id" maxLength:"255" doc:"A random text of the caller's. A request that repeats it, at any member, goes on with the same claim and keeps its place in the queue."`
	Shared bool   `query:"shared" doc:"Share the lock with others that do so, but with no exclusive holder."`
	Limit  int    `query:"limit" minimum:"0" maximum:"10000" doc:"Take one of so many permits of a semaphore, and not a lock. All its users give the same limit."`
}

func (in Claimed) request(ctx context.Context, lock string) holds.Request {
	r := holds.Request{Lock: lock, User: callerOf(ctx).user, ID: in.ID, Limit: in.Limit}
	switch {
	case in.Limit > 0:
		r.Kind = claims.Permit
	case in.Shared:
		r.Kind = claims.Shared
	}
	return r
}

type acquireInput struct {
	LockPath
	Claimed
	TTL    int64    `query:"ttl" default:"15" minimum:"1" maximum:"60" doc:"Seconds that the lock lasts unless it is renewed."`
	Wait   int64    `query:"wait" default:"0" minimum:"0" maximum:"60" doc:"Seconds to wait for the lock."`
	Owner  string   `query:"owner" maxLength:"255" doc:"Who this is, for people who look at the lock."`
	Reason string   `query:"reason" maxLength:"255" doc:"What for."`
	Labels []string `query:"labels" maxItems:"20" doc:"More to be shown with the claim: key=value, with commas between."`
}

type renewInput struct {
	LockPath
	Holder
	TTL int64 `query:"ttl" minimum:"0" maximum:"604800" doc:"Seconds that the lock lasts from now on, up to 7 days. 0: as before."`
}

type releaseInput struct {
	LockPath
	Holder
	Claimed
}

// hold is the response to a caller that has been granted a lock.
type hold struct {
	Lock      string        `json:"lock"`
	Token     fencing.Token `json:"token,omitempty" doc:"Rises with every grant. It may exceed 2^53. Shared locks and permits have none, since they must not fence each other."`
	Sequencer string        `json:"sequencer" doc:"For the header Fencing-Token. That of a shared lock or a permit serves to renew and release it, and is refused by every fence."`
	TTL       int64         `json:"ttl" doc:"Seconds that the lock lasts unless it is renewed, from when the request was sent; from the next renewal if the request has waited."`
}

type holdOutput struct {
	Token string `header:"Fencing-Token"`
	Body  hold
}

func granted(h holds.Hold, err error) (*holdOutput, error) {
	out := &holdOutput{h.String(), hold{h.Lock, h.Token, h.String(), int64(h.TTL / time.Second)}}
	if h.Kind != claims.Exclusive {
		out.Body.Token = 0
	}
	return out, err
}

func (a *API) acquire(ctx context.Context, in *acquireInput) (*holdOutput, error) {
	who, r := callerOf(ctx), in.request(ctx, in.Lock)
	r.TTL, r.Wait = time.Duration(in.TTL)*time.Second, time.Duration(in.Wait)*time.Second
	r.Owner, r.Reason, r.Labels = cmp.Or(in.Owner, who.user, who.address), in.Reason, map[string]string{}
	for _, label := range in.Labels {
		key, value, ok := strings.Cut(label, "=")
		if !ok || key == "" {
			return nil, newProblem(http.StatusBadRequest, "labels", fmt.Sprintf("label %.60q: want key=value", label))
		}
		r.Labels[key] = value
	}
	if r.Wait == 0 {
		return granted(a.holds.Acquire(ctx, r))
	}
	if leave, ok := a.waiting.enter(who); ok {
		defer leave()
		return granted(a.holds.Acquire(ctx, r))
	}
	r.Wait = 0 // a free lock needs no place among the waiting
	held, err := a.holds.Acquire(ctx, r)
	if errors.Is(err, client.ErrLocked) {
		p := newProblem(http.StatusTooManyRequests, "waiting", err.Error()+", and too many of your requests are waiting here. "+sendAgain)
		p.header.Set("Retry-After", "1")
		return nil, p
	}
	return granted(held, err)
}

func (a *API) renew(ctx context.Context, in *renewInput) (*holdOutput, error) {
	ref, err := in.ref(in.Lock)
	if err != nil {
		return nil, err
	}
	return granted(a.holds.Renew(ctx, ref, time.Duration(in.TTL)*time.Second))
}

func (a *API) release(ctx context.Context, in *releaseInput) (*struct{}, error) {
	if in.ID != "" {
		return nil, a.holds.Abandon(ctx, in.request(ctx, in.Lock))
	}
	ref, err := in.ref(in.Lock)
	if err != nil {
		return nil, err
	}
	return nil, a.holds.Release(ctx, ref)
}
