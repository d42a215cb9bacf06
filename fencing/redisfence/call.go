package redisfence

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// operation is one run of the script.
type operation struct {
	label  string // for errors
	name   string
	writes bool
	user   string // the user's script, for "run"
	keys   []string
	args   []string
}

func (op operation) script() string {
	if op.name == "run" {
		return withUser(op.user)
	}
	return script
}

// do performs op once no earlier write can be applied any more.
func (h *Handle) do(ctx context.Context, op operation) (any, error) {
	if err := h.settle(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", op.label, err)
	}
	result, err := h.perform(ctx, op)
	if errors.Is(err, fencing.ErrUncertain) {
		_ = h.settle(ctx) // if ctx has ended, the next operation does it
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", op.label, err)
	}
	return result, nil
}

// perform sends op until it is done or refused. It only repeats op after an answer that
// says that nothing was done.
func (h *Handle) perform(ctx context.Context, op operation) (any, error) {
	for {
		version, verified := h.known()
		answer, err := h.send(ctx, op, version, verified)
		if op.writes && (err != nil || answer.at(0) == "error" && answer.at(2) == "") {
			h.fence.addPending(pending{h.seq, version}) // also if it was refused: a duplicate may not be
		}
		if err != nil {
			return nil, err
		}
		switch verdict := answer.at(0); verdict {
		case "ok":
			h.learn(version, answer.at(1))
			return answer.rest(2), nil
		case "moved":
			h.learn(version, answer.at(1))
			if version == "" { // others have written with this token, and may have given up on a write
				h.fence.addPending(pending{h.seq, answer.at(1)})
				if err := h.settle(ctx); err != nil {
					return nil, err
				}
			}
		case "ask":
			if err := h.verify(ctx); err != nil {
				return nil, err
			}
		default:
			return nil, h.refusal(verdict, answer.at(1))
		}
	}
}

// send runs the script. However often the client library sends the request, a write is
// applied once.
func (h *Handle) send(ctx context.Context, op operation, version string, verified bool) (words, error) {
	if ctx.Err() != nil {
		return nil, fmt.Errorf("nothing was sent: %w", context.Cause(ctx))
	}
	w, number := &writer{}, ""
	if op.writes {
		w = h.fence.writers.Get().(*writer)
		defer h.fence.writers.Put(w)
		number = w.next()
	}
	may := "ask"
	if verified {
		may = "raise"
	}
	fence := h.fence.fenceKey(h.seq.Lock)
	keys := []string{fence, fence + "#", fence + "#" + w.name}
	args := []string{h.seq.Token.String(), version, freshVersion(), may, op.name, number, fmt.Sprint(memory.Milliseconds())}
	start := time.Now()
	answer, err := h.fence.config.Eval(ctx, op.script(), append(keys, op.keys...), append(args, op.args...))
	switch {
	case err == nil:
		return op.parseReply(answer, time.Since(start))
	case refused(err):
		return nil, err
	case op.writes:
		return nil, fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
	}
	return nil, fmt.Errorf("%w: %w", fencing.ErrUnavailable, err)
}

// parseReply reads an answer that took the given time. An answer that nothing was done
// refers to the last attempt of the request. If Redis may have forgotten an earlier attempt by
// then, it proves nothing.
func (op operation) parseReply(answer any, after time.Duration) (words, error) {
	words, err := list(answer)
	if err == nil && op.writes && words.at(0) != "ok" && after > memory/2 {
		return nil, fmt.Errorf("%w: redis answers %q after %v", fencing.ErrUncertain, words.at(0), after)
	}
	return words, err
}

func (h *Handle) verify(ctx context.Context) error {
	if err := h.fence.config.Verify(ctx, h.seq); err != nil {
		return fmt.Errorf("verify %s: %w", h.seq, err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.verified = true
	return nil
}

// refusal returns the error for a verdict.
func (h *Handle) refusal(verdict, detail string) error {
	switch verdict {
	case "stale":
		highest, err := fencing.ParseToken(detail)
		if err != nil {
			return err
		}
		return &fencing.StaleError{Guard: h.seq.Lock, Token: h.seq.Token, Highest: highest}
	case "done":
		return fmt.Errorf("%w: it was done, once, and its result is lost", fencing.ErrUncertain)
	case "lost":
		return fmt.Errorf("%w: it is at %s, but this handle had raised it to %v", ErrLost, detail, h.seq.Token)
	case "broken":
		return notAFence(detail)
	case "error":
		return fmt.Errorf("redis: %s", detail)
	}
	return fmt.Errorf("redis answers %q, which is no verdict of this package's script", verdict)
}

func notAFence(value string) error {
	return fmt.Errorf("the fence's key holds %.40q, which is no fence: something else has written it", value)
}

// refused reports whether the server refused the request before it ran the script, for a
// reason that applies to every attempt. LOADING, for example, is not such a
// reason: an earlier attempt may have been applied. go-redis and rueidis mark errors that
// came from the server; any error of another client is treated as a missing answer.
func refused(err error) bool {
	var goRedis interface{ RedisError() }
	var rueidis interface{ IsNoScript() bool }
	if !errors.As(err, &goRedis) && !errors.As(err, &rueidis) {
		return false
	}
	code, _, _ := strings.Cut(err.Error(), " ")
	return code != strings.ToUpper(code) || code == "ERR" || code == "NOPERM"
}
