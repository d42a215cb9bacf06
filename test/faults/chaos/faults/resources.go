//go:build linux

package faults

import (
	"context"
	"errors"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// resourceKinds affect the databases behind the fences. These sync what they acknowledge,
// so nothing is lost, except with a Redis that syncs every second.
func resourceKinds() []Kind {
	return append(grouped("resource", nil, nil,
		Kind{Name: "kill -9 of PostgreSQL", Takes: []string{postgres}, Cost: noLoss(0), Do: on(thePostgres, killResource)},
		Kind{Name: "SIGSTOP of PostgreSQL", Takes: []string{postgres}, Cost: noLoss(0), Do: on(thePostgres, stopResource)},
		Kind{Name: "kill -9 of Redis", Takes: []string{redis}, Cost: noLoss(0), Do: on(theRedis, killResource)},
		Kind{Name: "SIGSTOP of Redis", Takes: []string{redis}, Cost: noLoss(0), Do: on(theRedis, stopResource)},
	), grouped("resource", []string{redis}, []string{images},
		Kind{Name: "power cut of a Redis that syncs every second", Do: on(theRedis, cutRedisPower), Cost: history.Cost{Service: slack,
			Rollback: "redis", Words: "the last seconds of Redis writes, and the fences they raised"}},
	)...)
}

func thePostgres(_ context.Context, r *Run) ([]*world.Resource, error) {
	return []*world.Resource{r.World.Postgres}, nil
}

func theRedis(_ context.Context, r *Run) ([]*world.Resource, error) {
	return []*world.Resource{r.World.Redis}, nil
}

func killResource(ctx context.Context, r *Run, victims []*world.Resource) error {
	return errors.Join(victims[0].Crash(), r.hold(ctx), victims[0].Launch())
}

func stopResource(ctx context.Context, r *Run, victims []*world.Resource) error {
	return errors.Join(victims[0].Pause(), wait(ctx, max(r.For, r.beyondTTL())), victims[0].Resume())
}

// cutRedisPower rolls Redis back, at most to its last certain sync: its last clean
// shutdown.
func cutRedisPower(ctx context.Context, r *Run, victims []*world.Resource) error {
	victim := victims[0]
	err := victim.Shutdown()
	r.Fault.Cost.Since = history.Now()

	err = errors.Join(err, victim.Launch("--appendfsync", "everysec"), r.hold(ctx), r.readBack(ctx), victim.Pause())
	r.Fault.Cost.SinceEnd = history.Now()

	if err == nil {
		err = victim.Disk.Copy()
	}
	if err = errors.Join(err, victim.Crash()); err == nil {
		err = victim.Disk.Restore()
	}
	r.Fault.Reverted = []history.Time{history.Now()}
	return errors.Join(err, victim.Launch())
}
