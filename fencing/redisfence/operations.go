package redisfence

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// Advance claims the fence without touching data. From then on, no older holder can read
// or write here. Every other operation has the same effect.
func (h *Handle) Advance(ctx context.Context) error {
	_, err := h.do(ctx, operation{label: "advance", name: "advance"})
	return err
}

// Get returns the value of a key, and whether the key exists.
func (h *Handle) Get(ctx context.Context, key string) (value []byte, found bool, err error) {
	result, err := h.on(ctx, key, operation{name: "get"})
	if err != nil || result == nil {
		return nil, false, err
	}
	text, err := text(result)
	return []byte(text), err == nil, err
}

// Set writes a key that expires after ttl, or never if ttl is 0. Redis rounds to
// milliseconds.
func (h *Handle) Set(ctx context.Context, key string, value []byte, ttl time.Duration) error {
	life, err := milliseconds(ttl)
	if err != nil {
		return err
	}
	_, err = h.on(ctx, key, operation{name: "set", writes: true, args: []string{string(value), life}})
	return err
}

// Delete removes a key, and reports whether it existed. The fence stays.
func (h *Handle) Delete(ctx context.Context, key string) (deleted bool, err error) {
	return asBool(h.on(ctx, key, operation{name: "delete", writes: true}))
}

// CompareAndSet writes new if the key has the value old, and reports whether it did. A
// nil old means that the key must not exist; a nil new deletes it. ttl is as in Set.
func (h *Handle) CompareAndSet(ctx context.Context, key string, old, new []byte, ttl time.Duration) (swapped bool, err error) {
	life, err := milliseconds(ttl)
	if err != nil {
		return false, err
	}
	args := []string{exists(old), string(old), exists(new), string(new), life}
	return asBool(h.on(ctx, key, operation{name: "cas", writes: true, args: args}))
}

// Run runs your own Lua script behind the fence, in the same atomic step. Its KEYS are the guard's
// keys with the given names, the same keys that Set writes, and its ARGV are args. Run returns the
// script's result as Eval delivers it. The script runs as it does under EVAL, but is sent and
// compiled each time, and must not use SELECT or redis.set_repl.
//
// Redis does not roll back: if a script fails, its earlier writes remain. A script's error is therefore
// [fencing.ErrUncertain]. A script that decides not to write should return a value rather than an error.
func (h *Handle) Run(ctx context.Context, script string, names, args []string) (any, error) {
	if strings.HasPrefix(script, "#!") {
		return nil, errors.New("run script: it begins with a line of its own for Redis (#!), which has no place inside another script")
	}

	full := make([]string, len(names))
	for i, name := range names {
		if err := fencing.CheckKey(name); err != nil {
			return nil, err
		}
		full[i] = h.fence.Key(h.seq.Lock, name)
	}
	return h.do(ctx, operation{label: "run script", name: "run", writes: true, user: script, keys: full, args: args})
}

// on performs an operation on one key.
func (h *Handle) on(ctx context.Context, key string, op operation) (any, error) {
	if err := fencing.CheckKey(key); err != nil {
		return nil, err
	}
	op.label = fmt.Sprintf("%s %q", op.name, key)
	op.keys = []string{h.fence.Key(h.seq.Lock, key)}
	return h.do(ctx, op)
}

func milliseconds(ttl time.Duration) (string, error) {
	if ttl < 0 || (ttl > 0 && ttl < time.Millisecond) {
		return "", fmt.Errorf("%w: a time to live of %v: at least a millisecond, or 0 for ever", fencing.ErrMalformed, ttl)
	}
	return strconv.FormatInt(ttl.Milliseconds(), 10), nil
}

func exists(value []byte) string {
	if value == nil {
		return "0"
	}
	return "1"
}

// asBool converts a count of 0 or 1 to a bool.
func asBool(result any, err error) (bool, error) {
	if err != nil {
		return false, err
	}
	n, ok := result.(int64)
	if !ok {
		return false, fmt.Errorf("%w: redis answers %T, want a number", fencing.ErrUncertain, result)
	}
	return n == 1, nil
}
