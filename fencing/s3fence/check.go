package s3fence

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"

	"github.com/fencelock/fencelock/fencing"
)

// tryConditions runs the package-level tryConditions until it has succeeded once for this Object.
func (o *Object) tryConditions(ctx context.Context) error {
	if o.tried {
		return nil
	}
	err := tryConditions(ctx, o.config.Store, o.config.Key+".fence.probe")
	o.tried = err == nil
	return err
}

// tryConditions checks that the store rejects a put whose If-Match or If-None-Match condition does not hold.
func tryConditions(ctx context.Context, store Store, key string) error {
	outdated, err := replaceProbe(ctx, store, key, "")
	if err == nil {
		_, err = replaceProbe(ctx, store, key, outdated)
	}
	if err != nil {
		return fmt.Errorf("%w: %s: %w", fencing.ErrUnavailable, key, err)
	}

	for _, condition := range []string{outdated, ""} {
		for failures := 1; ; failures++ {
			err := store.Put(ctx, key, noise(1), condition)
			if err == nil {
				return fmt.Errorf("%w: it wrote %s under If-Match or If-None-Match, which did not hold", ErrUnsafeStore, key)
			}
			if errors.Is(err, ErrPrecondition) {
				break
			}
			if !pause(ctx, failures) {
				return fmt.Errorf("%w: %s: %w", fencing.ErrUnavailable, key, err)
			}
		}
	}
	return nil
}

// replaceProbe makes sure that the object exists and no longer has the given ETag, and returns its new ETag. A refused
// put does not prove that another writer came first: Amazon S3 may return 409 even though the condition holds.
func replaceProbe(ctx context.Context, store Store, key, etag string) (string, error) {
	for failures := 1; ; failures++ {
		refused := store.Put(ctx, key, noise(1), etag)
		_, now, err := store.Get(ctx, key)
		if err == nil && (refused == nil || now != etag) {
			return now, nil
		}
		if !pause(ctx, failures) {
			return "", cmp.Or(refused, err)
		}
	}
}

const rounds = 40

// Check reports whether a store can keep fences; if not, it returns ErrUnsafeStore. Some
// stores honor a condition on a single put but not when two puts arrive at once, because
// they check first and write later. So Check has two writers race for the object at key,
// 40 times for each endpoint, and at most one of them may win each time. If neither ever
// wins, Check returns fencing.ErrUnavailable. Pass every address at which the store is
// written to: a step that is atomic in each server may not be atomic across all of them.
//
// The object at key belongs to Check, and is not removed. Check takes a few seconds, or over a minute
// for each endpoint if the store takes only one write a second to a key. Passing it does not prove
// that a store is safe. Run it when you choose a store, and whenever you upgrade the store.
func Check(ctx context.Context, key string, endpoints ...Store) error {
	if len(endpoints) == 0 {
		return errors.New("check a store: no endpoints")
	}

	for i, store := range endpoints {
		if err := tryConditions(ctx, store, key); err != nil {
			return fmt.Errorf("check endpoint %d: %w", i+1, err)
		}

		next := (i + 1) % len(endpoints)
		anyWon := false
		for round := range rounds {
			won, err := race(ctx, key, store, endpoints[next])
			for failures := 1; err != nil && !errors.Is(err, ErrUnsafeStore) && pause(ctx, failures); failures++ {
				won, err = race(ctx, key, store, endpoints[next])
			}
			if err != nil {
				return fmt.Errorf("check endpoints %d and %d, round %d: %w", i+1, next+1, round+1, err)
			}
			anyWon = anyWon || won
		}
		if !anyWon {
			return fmt.Errorf("check endpoints %d and %d: %w: every put to %s was refused", i+1, next+1, fencing.ErrUnavailable, key)
		}
	}
	return nil
}

// race has two writers put with the same ETag at the same time, and reports whether one has won. A store may refuse both.
// The loser may get any error, such as one for writing too often.
func race(ctx context.Context, key string, stores ...Store) (won bool, err error) {
	_, etag, err := stores[0].Get(ctx, key)
	if err != nil {
		return false, err
	}

	texts := [2][]byte{noise(200), noise(200)}
	var answers [2]error
	var writers sync.WaitGroup
	for i := range texts {
		writers.Go(func() { answers[i] = stores[i].Put(ctx, key, texts[i], etag) })
	}
	writers.Wait()

	for i, err := range answers {
		if err != nil {
			continue
		}
		if answers[1-i] == nil {
			return false, fmt.Errorf("%w: it wrote %s twice under If-Match with one ETag", ErrUnsafeStore, key)
		}
		for _, store := range stores {
			if now, _, err := store.Get(ctx, key); err != nil {
				return false, err
			} else if !bytes.Equal(now, texts[i]) {
				return false, fmt.Errorf("%w: it does not return what it wrote to %s last", ErrUnsafeStore, key)
			}
		}
		return true, nil
	}

	for _, err := range answers {
		if !errors.Is(err, ErrPrecondition) {
			return false, err
		}
	}
	return false, nil
}

// noise returns a unique random string, repeated the given number of times.
func noise(times int) []byte { return bytes.Repeat([]byte(rand.Text()), times) }
