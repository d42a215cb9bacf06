//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// BetweenReadAndWrite names the kind of fault that makes the unfenced control lose the most writes.
const BetweenReadAndWrite = "a client stalls between its reads and its writes"

func clientKinds() []Kind {
	return grouped("client", []string{clients}, nil,
		Kind{Name: "kill -9 of a client", Cost: noLoss(ttl), Do: on(anyClients(1), killClients)},
		Kind{Name: "kill -9 of two clients", Cost: noLoss(ttl), Do: on(anyClients(2), killClients)},
		Kind{Name: "kill -9 of all clients", Cost: noLoss(ttl), Do: on(anyClients(all), killClients)},
		Kind{Name: "kill -9 of a holder", Cost: noLoss(ttl), Do: killHolder},
		Kind{Name: "SIGTERM and restart of a client", Cost: noLoss(ttl), Do: on(anyClients(1), endClient)},
		Kind{Name: "SIGSTOP of a client", Cost: pauses(ttl), Do: on(anyClients(1), stopClients)},
		Kind{Name: "SIGSTOP of a holder", Cost: pauses(ttl), Do: stopHolder},
		Kind{Name: "SIGSTOP of two clients", Cost: pauses(ttl), Do: on(anyClients(2), stopClients)},
		Kind{Name: "SIGSTOP of all clients", Cost: pauses(ttl), Do: on(anyClients(all), stopClients)},
		Kind{Name: "a client stutters", Cost: pauses(ttl), Do: on(anyClients(1), stutter)},
		Kind{Name: BetweenReadAndWrite, Cost: pauses(ttl), Do: on(anyClients(1), standStill)},
	)
}

// killClients kills clients with kill -9 and restarts them once others have their locks.
func killClients(ctx context.Context, r *Run, victims []*world.Client) error {
	err := each(victims, (*world.Client).Kill)
	return errors.Join(err, wait(ctx, max(r.For, r.beyondTTL())), each(victims, (*world.Client).Start))
}

func endClient(ctx context.Context, _ *Run, victims []*world.Client) error {
	return errors.Join(victims[0].Finish(ctx), victims[0].Kill(), victims[0].Start())
}

// stopClients stops clients for longer than their sessions live.
func stopClients(ctx context.Context, r *Run, victims []*world.Client) error {
	err := each(victims, (*world.Client).Pause)
	return errors.Join(err, wait(ctx, r.beyondTTL()+r.For), each(victims, (*world.Client).Resume))
}

// standStill stops a holder between its reads and its writes, as a badly timed GC or host
// pause might. Other clients get its locks and write before it resumes.
func standStill(ctx context.Context, r *Run, victims []*world.Client) error {
	return errors.Join(victims[0].StandStill(ctx), wait(ctx, r.beyondTTL()+r.For), victims[0].Resume())
}

// stutter stops a client again and again, for about as long as its session lives: some of
// its renewals are in time, others are not.
func stutter(ctx context.Context, r *Run, victims []*world.Client) error {
	return r.repeat(ctx, 100*time.Millisecond, func() error {
		return errors.Join(victims[0].Pause(), wait(ctx, r.between(200*time.Millisecond, ttl)), victims[0].Resume())
	})
}

// stopHolder stops a client that holds a lock, possibly between a read and a write.
func stopHolder(ctx context.Context, r *Run) error {
	victim, err := r.injectAtOwner(ctx, holding, func(_ context.Context, c claim) error { return c.owner.Pause() })
	if victim == nil {
		return err
	}
	return errors.Join(err, wait(ctx, r.beyondTTL()+r.For), victim.Resume())
}

// killHolder kills a client that holds a contended lock. It stops the client while
// checking this, because a client killed at random usually holds nothing.
func killHolder(ctx context.Context, r *Run) error {
	victim, err := r.injectAtOwner(ctx, contended, func(ctx context.Context, c claim) error {
		if err := c.owner.Pause(); err != nil {
			return err
		}

		r.Fault.Begin = history.Now()
		now, err := r.World.Etcd.Get(ctx, string(c.Key))
		if err == nil && len(now.Kvs) == 0 {
			err = errors.New("it was already released")
		}
		if err != nil {
			return errors.Join(err, c.owner.Resume())
		}
		return c.owner.Kill()
	})
	if victim == nil {
		return err
	}

	return errors.Join(err, wait(ctx, r.beyondTTL()+electionTime), victim.Start())
}

// injectAtOwner applies a fault to the client that owns a claim, and returns that client.
func (r *Run) injectAtOwner(ctx context.Context, at claimFilter,
	action func(context.Context, claim) error) (victim *world.Client, err error) {
	err = r.injectAtClaim(ctx, at, func(ctx context.Context, c claim) error {
		if c.owner == nil {
			return errors.New("its owner is not one of our clients")
		}

		err := action(ctx, c)
		if err == nil {
			victim = c.owner
			r.victim(victim.Name)
		}
		return err
	})
	return victim, err
}

// lockKinds returns what people and other programs do to a client's locks.
func lockKinds() []Kind {
	return grouped("lock", []string{locks}, nil,
		Kind{Name: history.HolderRevoked, Cost: sessions(0), Do: onClaim(holding, (*Run).revoke)},
		Kind{Name: "every lease is revoked", Cost: idleLocks(revoked, 0), Do: revokeAll},
		Kind{Name: "a holder's claim is deleted by hand", Cost: sessions(0), Do: onClaim(holding, (*Run).deleteKey)},
		Kind{Name: "a waiter's claim is deleted by hand", Cost: sessions(0), Do: onClaim(waiting, (*Run).deleteKey)},
	)
}

// claim is an entry in a lock's queue.
type claim struct {
	fencing.Sequencer
	owner *world.Client // nil: not one of our clients
	*mvccpb.KeyValue
}

// claims reads the queues of the busy clients and returns the first claim of each, and the others.
func (r *Run) claims(ctx context.Context) (holders, waiters []claim, err error) {
	space, err := keys.NewSpace(keys.DefaultNamespace)
	if err != nil {
		return nil, nil, err
	}
	all, err := r.World.Etcd.Get(ctx, space.Locks(""), clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		return nil, nil, err
	}

	first := map[string]bool{}
	for _, kv := range all.Kvs {
		name, ok := space.LockOf(string(kv.Key))
		if !ok || history.Unrecorded(name) || strings.HasPrefix(name, history.IdlePrefix) {
			continue
		}

		c := claim{Sequencer: fencing.Sequencer{Lock: name, Token: fencing.Token(kv.CreateRevision)}, KeyValue: kv}
		for _, client := range r.World.Clients {
			if strings.Contains(string(kv.Value), fmt.Sprintf("\"owner\":\"%s.", client.Name)) { // followed by the client's life
				c.owner = client
			}
		}

		if first[name] {
			waiters = append(waiters, c)
		} else {
			holders = append(holders, c)
			first[name] = true
		}
	}
	return holders, waiters, nil
}

// claimFilter chooses the claims that may be struck.
type claimFilter func(holders, waiters []claim) []claim

func holding(holders, _ []claim) []claim { return holders }
func waiting(_, waiters []claim) []claim { return waiters }

// contended returns the holders that other clients are waiting for.
func contended(holders, waiters []claim) []claim {
	return slices.DeleteFunc(holders, func(h claim) bool {
		return !slices.ContainsFunc(waiters, func(w claim) bool { return w.Lock == h.Lock })
	})
}

// injectAtClaim applies a fault to a claim. Claims come and go, so it retries until it hits one.
func (r *Run) injectAtClaim(ctx context.Context, at claimFilter, action func(context.Context, claim) error) error {
	return retry(ctx, requestTime, func(within context.Context) error {
		holders, waiters, err := r.claims(within)
		if err != nil {
			return err
		}
		chosen := sample(r, at(holders, waiters), 1)
		if len(chosen) == 0 {
			return errors.New("no claims found")
		}

		if err := action(within, chosen[0]); err != nil {
			return fmt.Errorf("%s: %w", chosen[0].Sequencer, err)
		}
		r.victim(chosen[0].Lock)
		return nil
	})
}

func onClaim(at claimFilter, action func(*Run, context.Context, claim) error) func(context.Context, *Run) error {
	return func(ctx context.Context, r *Run) error {
		err := r.injectAtClaim(ctx, at, func(ctx context.Context, c claim) error { return action(r, ctx, c) })
		return errors.Join(err, r.hold(ctx))
	}
}

func (r *Run) revoke(ctx context.Context, c claim) error {
	r.victim(keys.DecodeClaim(c.Value).Owner) // even a request that fails may be applied
	_, err := r.World.Etcd.Revoke(ctx, clientv3.LeaseID(c.Lease))
	return err
}

func revokeAll(ctx context.Context, r *Run) error {
	err := retry(ctx, requestTime, func(within context.Context) error {
		all, err := r.World.Etcd.Leases(within)
		if err != nil {
			return err
		}
		r.note("leases: %d", len(all.Leases))
		return each(all.Leases, func(lease clientv3.LeaseStatus) error { return r.revokeIfLive(within, lease.ID) })
	})
	return errors.Join(err, r.hold(ctx))
}

// revokeIfLive revokes a lease, which may have ended in the meantime.
func (r *Run) revokeIfLive(ctx context.Context, id clientv3.LeaseID) error {
	_, err := r.World.Etcd.Revoke(ctx, id)
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}

// deleteKey deletes a claim as a program unaware of fencelock would, leaving the fence.
func (r *Run) deleteKey(ctx context.Context, c claim) error {
	// Even a request that fails may be applied.
	r.Fault.Deleted = append(r.Fault.Deleted, history.ClaimID{Lock: c.Lock, Token: c.CreateRevision})

	reply, err := r.World.Etcd.Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision(string(c.Key)), "=", c.CreateRevision)).
		Then(clientv3.OpDelete(string(c.Key))).Commit()
	if err == nil && !reply.Succeeded {
		return errors.New("it is gone")
	}
	return err
}
