//go:build linux

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// clusterKinds includes the ways to start a whole cluster over. Those kinds take everything that
// a first start needs, including the clocks, which determine the token floor.
func clusterKinds() []Kind {
	return append(grouped("cluster", nil, nil,
		Kind{Name: "leadership moves", Cost: noLoss(requestTime), Takes: []string{members}, Do: moveLeader},
		Kind{Name: "members are defragmented", Cost: noLoss(requestTime), Takes: []string{members}, Do: defragment},
		Kind{Name: "rolling restart", Cost: noLoss(requestTime), Takes: []string{members}, Do: on(anyMembers(all), restart)},
		Kind{Name: "a member is replaced", Cost: noLoss(isolationTime), Takes: []string{members, network, links},
			Do: on(follower, killAndReplace)},
	), grouped("cluster", []string{members, network, links, locks, clocks}, nil,
		Kind{Name: "all disks are lost, a snapshot is restored",
			Cost: rollback("the kv writes after the snapshot", restoreTime), Do: on(anyMembers(all), restoreSnapshot)},
		Kind{Name: "all disks are lost twice, the same snapshot is restored twice",
			Cost: rollback("the kv writes after the snapshot", 2*restoreTime), Do: on(anyMembers(all), restoreTwice)},
		Kind{Name: "all disks are lost, an empty cluster starts with a token floor",
			Cost: rollback("all kv writes", restoreTime), Do: on(anyMembers(all), startEmpty)},
	)...)
}

func moveLeader(ctx context.Context, r *Run) error {
	err := r.repeat(ctx, time.Second, func() error {
		return world.Until(ctx, func() error {
			return on(leader, func(ctx context.Context, r *Run, from []*world.Member) error {
				return r.handOver(ctx, from[0], sample(r, r.others(from[0]), 1)[0])
			})(ctx, r)
		})
	})
	return errors.Join(err, r.settle(ctx))
}

func (r *Run) handOver(ctx context.Context, from, to *world.Member) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	etcd, err := r.World.Dial(from.Endpoint) // only the leader itself can do this
	if err != nil {
		return err
	}
	defer etcd.Close()

	status, err := etcd.Status(ctx, to.Endpoint)
	if err != nil {
		return fmt.Errorf("ask %s: %w", to.Name, err)
	}
	if _, err := etcd.MoveLeader(ctx, status.Header.MemberId); err != nil {
		return fmt.Errorf("move to %s: %w", to.Name, err)
	}
	return nil
}

// defragment defragments one member after the other, including the leader.
func defragment(ctx context.Context, r *Run) error {
	return r.repeat(ctx, time.Second, func() error {
		return each(r.World.Members, func(m *world.Member) error {
			return retry(ctx, keepAliveTime, func(within context.Context) error {
				_, err := r.World.Etcd.Defragment(within, m.Endpoint)
				return err
			})
		})
	})
}

// killAndReplace removes a member and its disk, and replaces it as an operator would.
func killAndReplace(ctx context.Context, r *Run, victims []*world.Member) error {
	if err := errors.Join(victims[0].Kill(), r.hold(ctx)); err != nil {
		return errors.Join(err, victims[0].Start(ctx))
	}
	return r.replace(ctx, victims[0])
}

// replace replaces a stopped member with a new one that has an empty disk.
func (r *Run) replace(ctx context.Context, m *world.Member) error {
	if err := m.Disk.Wipe(); err != nil {
		return err
	}

	var added struct{ Command string }
	err := world.Until(ctx, func() error {
		out, err := r.World.CLI(ctx, "member", "replace", m.Peer, "--yes", "--output", "json", "--endpoints", endpoints(r.others(m)))
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(out), &added)
	})
	if err != nil {
		return err
	}

	m.Replace(added.Command)
	return errors.Join(m.Start(ctx), r.settle(ctx))
}

func endpoints(of []*world.Member) string {
	var all []string
	for _, m := range of {
		all = append(all, m.Endpoint)
	}
	return strings.Join(all, ",")
}

// restoreSnapshot saves a snapshot, lets traffic continue, removes all members and their
// disks, and restores the snapshot.
func restoreSnapshot(ctx context.Context, r *Run, _ []*world.Member) error {
	before, err := r.sequencers(ctx)
	if err != nil {
		return err
	}

	return r.withSnapshot(ctx, func(file string) error {
		if err := errors.Join(r.hold(ctx), r.readBack(ctx)); err != nil {
			return err
		}
		after, err := r.sequencers(ctx)
		if err != nil {
			return err
		}
		return errors.Join(r.restore(ctx, file), r.checkOldSequencers(ctx, append(before, after...)))
	})
}

// restoreTwice restores a snapshot, lets the cluster work for a while, and restores the
// same snapshot again. It does not contain the tokens issued since.
func restoreTwice(ctx context.Context, r *Run, _ []*world.Member) error {
	return r.withSnapshot(ctx, func(file string) error {
		if err := errors.Join(r.readBack(ctx), r.restore(ctx, file), r.hold(ctx), r.readBack(ctx)); err != nil {
			return err
		}
		between, err := r.sequencers(ctx)
		return errors.Join(err, r.restore(ctx, file), r.checkOldSequencers(ctx, between))
	})
}

// startEmpty starts over without a snapshot or any record of which tokens were issued.
func startEmpty(ctx context.Context, r *Run, _ []*world.Member) error {
	r.Fault.Cost.Since, r.Fault.Cost.SinceEnd = 1, 1 // before any run
	if err := errors.Join(r.hold(ctx), r.readBack(ctx)); err != nil {
		return err
	}

	old, err := r.sequencers(ctx)
	if err = errors.Join(err, r.wipeMembers()); err != nil {
		return err
	}
	return errors.Join(r.startNewCluster(ctx), r.World.EnableUsers(ctx), r.checkOldSequencers(ctx, old))
}

// withSnapshot saves a snapshot, records when it may date from, and removes it afterwards.
func (r *Run) withSnapshot(ctx context.Context, then func(file string) error) error {
	dir, err := os.MkdirTemp(r.World.Scratch(), "snapshot")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	file := filepath.Join(dir, "backup.db")
	err = world.Until(ctx, func() error {
		r.Fault.Cost.Since = history.Now()
		_, err := r.World.CLI(ctx, "snapshot", "save", file, "--force", "--endpoints", endpoints(r.World.Members))
		r.Fault.Cost.SinceEnd = history.Now()
		return err
	})
	if err != nil {
		return err
	}
	return then(file)
}

// restore follows docs/operations/backup.md, "Restore a snapshot", step by step.
func (r *Run) restore(ctx context.Context, file string) error {
	if err := r.wipeMembers(); err != nil {
		return err
	}

	var staged struct {
		Floor int64 `json:"floor,string"`
	}
	for _, m := range r.World.Members {
		args := []string{"snapshot", "restore", file, "--data-dir", m.Disk.Dir(), "--output", "json"}
		if staged.Floor > 0 {
			args = append(args, "--token-floor", strconv.FormatInt(staged.Floor, 10))
		}
		out, err := r.World.CLI(ctx, args...)
		if err == nil {
			err = json.Unmarshal([]byte(out), &staged)
		}
		if err != nil {
			return fmt.Errorf("restore on %s: %q: %w", m.Name, out, err)
		}
	}

	r.note("floor %d", staged.Floor)
	return r.startNewCluster(ctx)
}

// wipeMembers destroys the cluster. Call readBack first.
func (r *Run) wipeMembers() error {
	if len(r.Fault.Reverted) == 0 {
		r.Fault.Begin = history.Now() // saving a snapshot and reading back excuse nothing
	}

	err := errors.Join(
		each(r.World.Members, (*world.Member).Kill),
		each(r.World.Members, func(m *world.Member) error { return m.Disk.Wipe() }))
	r.Fault.Reverted = append(r.Fault.Reverted, history.Now())
	return err
}

// startNewCluster starts a new cluster with the command that created the first one, because a
// member may have been replaced in the meantime.
func (r *Run) startNewCluster(ctx context.Context) error {
	err := each(r.World.Members, func(m *world.Member) error {
		m.Reset()
		return m.Launch()
	})
	if err != nil {
		return err
	}
	return errors.Join(each(r.World.Members, func(m *world.Member) error { return m.Ready(ctx) }), r.settle(ctx))
}

// sequencers returns the sequencers of all holders and waiters. There is at least one.
func (r *Run) sequencers(ctx context.Context) (all []fencing.Sequencer, err error) {
	err = retry(ctx, requestTime, func(within context.Context) error {
		holders, waiters, err := r.claims(within)
		for _, c := range append(holders, waiters...) {
			all = append(all, c.Sequencer)
		}
		if err == nil && len(all) == 0 {
			err = errors.New("no claims found")
		}
		return err
	})
	return all, err
}

// checkOldSequencers tries each sequencer, which an empty or restored cluster must refuse. Traffic
// rarely does this: holders learn of their loss long before the members are back.
func (r *Run) checkOldSequencers(ctx context.Context, old []fencing.Sequencer) error {
	late, err := client.New(client.Config{
		Endpoints:      r.World.Etcd.Endpoints(),
		TLSFiles:       r.World.TLSFiles(world.User),
		RequestTimeout: requestTime,
	})
	if err != nil {
		return err
	}

	err = each(old, func(seq fencing.Sequencer) error {
		return retry(ctx, 3*time.Second, func(within context.Context) error { return checkRefused(within, late, seq) })
	})
	r.note("old sequencers tried: %d", len(old))
	return errors.Join(err, late.Close())
}

func checkRefused(ctx context.Context, late *client.Client, seq fencing.Sequencer) error {
	kv, err := late.KV(seq)
	if err != nil {
		return err
	}

	_, err = kv.Get(ctx, "n") // a read raises the fence
	switch {
	case err == nil:
		return world.Permanent{Err: fmt.Errorf("%s was admitted after the cluster was recreated", seq)}
	case errors.Is(err, fencing.ErrStale), errors.Is(err, fencing.ErrNotHeld), errors.Is(err, fencing.ErrNotIssued):
		return nil
	}
	return fmt.Errorf("try %s: %w", seq, err)
}
