package redisfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
	"github.com/fencelock/fencelock/fencing/internal/retry"
)

// retryLimit is how long a write is retried while the fence's version keeps changing.
const retryLimit = 10 * time.Second

// operation is one run of the script.
type operation struct {
	label  string // describes the operation in errors
	name   string
	writes bool
	user   string // the user's script, for "run"
	keys   []string
	args   []string
}

// changed reports whether op changed any data, given its result. A user's script always counts as a change.
func (op operation) changed(result any) bool {
	return op.writes && (op.name == "run" || result != int64(0))
}

// do performs op once no earlier write can be applied any more.
func (h *Handle) do(ctx context.Context, op operation) (any, error) {
	if err := h.settle(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", op.label, err)
	}

	result, err := h.perform(ctx, op)
	if errors.Is(err, fencing.ErrUncertain) {
		_ = h.settle(ctx) // if ctx has ended, the next operation tries again
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", op.label, err)
	}

	if op.changed(result) {
		fencing.Progress(ctx)
		fencing.ReportProgress(h.seq)
	}
	return result, nil
}

// perform sends op until it succeeds or is refused. It retries only after a reply that says that
// nothing was done.
func (h *Handle) perform(ctx context.Context, op operation) (_ any, err error) {
	var version string
	defer func() {
		if errors.Is(err, fencing.ErrUncertain) {
			h.fence.addPending(pending{h.seq, version})
		}
	}()

	pacer := retry.Pacer{Limit: retryLimit}
	for attempt := 1; ; attempt++ {
		var verified bool
		version, verified = h.known()
		answer, err := h.send(ctx, op, version, verified)
		if err != nil {
			return nil, err
		}

		switch verdict := answer.at(0); verdict {
		case "ok", "moved":
			reached := memory.Position{Token: h.seq.Token}
			if _, err := fmt.Sscanf(answer.at(2), "%x %d", &reached.Origin, &reached.Count); err != nil {
				return nil, op.unknown(fmt.Errorf("redis answers %q, want the fence's position", answer.at(2)))
			}
			h.holder().Remember(reached)
			h.learn(version, answer.at(1))
			if verdict == "ok" {
				return answer.rest(3), nil
			}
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
			return nil, h.refusal(op, answer)
		}

		// The version that the handle just learned is out of date after a pause, so pause only after every second attempt.
		if attempt%2 == 0 && !pacer.Wait(ctx) {
			cause := cmp.Or(context.Cause(ctx), errors.New("other writes with this token keep coming first"))
			return nil, fmt.Errorf("%w: %w", fencing.ErrUnavailable, cause)
		}
	}
}

// send runs the script. However often the client library sends the request, a write is applied at
// most once.
func (h *Handle) send(ctx context.Context, op operation, version string, verified bool) (words, error) {
	if ctx.Err() != nil {
		return nil, fmt.Errorf("nothing was sent: %w", context.Cause(ctx))
	}

	recalled, err := h.holder().Recall()
	if err != nil {
		return nil, err
	}
	seen := ""
	if recalled.Token.Valid() {
		seen = fmt.Sprintf("%x %d", recalled.Origin, recalled.Count)
	}

	w := &writer{}
	number := ""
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
	life := fmt.Sprint(retention.Milliseconds())
	assume := strconv.FormatBool(h.fence.config.AssumeNoEviction)
	args := []string{h.seq.Token.String(), version, freshVersion(), may, op.name, number, life, seen, op.user, assume}

	start := time.Now()
	answer, err := h.fence.config.Eval(ctx, script, append(keys, op.keys...), append(args, op.args...))
	if err != nil {
		return nil, op.unknown(err)
	}
	return op.parseReply(answer, time.Since(start))
}

// unknown returns the error for an answer that proves nothing.
func (op operation) unknown(err error) error {
	if op.writes {
		return fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
	}
	return fmt.Errorf("%w: %w", fencing.ErrUnavailable, err)
}

// parseReply parses a reply that took the given time to arrive. A reply that nothing was done
// describes only the request's last attempt, so it proves nothing if Redis may have forgotten an
// earlier attempt by then.
func (op operation) parseReply(answer any, after time.Duration) (words, error) {
	words, err := list(answer)
	if err != nil {
		return nil, op.unknown(err)
	}
	if op.writes && words.at(0) != "ok" && after > retention/2 {
		return nil, op.unknown(fmt.Errorf("redis answers %q after %v", words.at(0), after))
	}
	return words, nil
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

// refusal returns the error for a verdict. The package comment lists those that prove that nothing was written.
func (h *Handle) refusal(op operation, answer words) error {
	verdict, detail := answer.at(0), answer.at(1)
	switch verdict {
	case "stale":
		if highest, err := fencing.ParseToken(detail); err == nil {
			return &fencing.StaleError{Guard: h.seq.Lock, Token: h.seq.Token, Highest: highest}
		}
	case "lost":
		return h.holder().Lose()
	case "broken":
		return notAFence(detail)
	case "invalid":
		return fmt.Errorf("redis: %s", detail)
	case "done":
		return op.unknown(errors.New("it was done, once, and its result is lost"))
	case "error":
		err := fmt.Errorf("redis: %s", detail)
		if op.name == "run" || (op.writes && answer.at(2) != "noted") {
			return op.unknown(err)
		}
		return err
	}
	return op.unknown(fmt.Errorf("redis answers %q, which is not a verdict of this package's script", verdict))
}

func notAFence(value string) error {
	return fmt.Errorf("the fence's key holds %.40q, which is not a fence: something else has written it", value)
}
