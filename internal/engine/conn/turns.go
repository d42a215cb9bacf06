package conn

import (
	"context"
	"fmt"
)

// A gateway's callers share one connection, with its streams and write slots. To keep a burst from one caller from
// using them up, each caller waits in lines of its own. Callers are told apart by their logins.
// The client's own requests do not wait in any line.

// maxRequests is how many requests one caller may have in flight; the same limit applies separately to its renewals. It is half
// the number of pending writes that a member always allows, so one caller's burst does not make the member refuse others.
const maxRequests = 128

// A caller has these two lines, and one more for each Class.
const (
	requestLine = "requests"
	renewalLine = "renewals"
)

// awaitTurn waits until the caller may send another request. It fails only if ctx ends.
func (c *Conn) awaitTurn(ctx context.Context, p Policy) (leave func(), err error) {
	if p.Renewal {
		return c.enterLine(ctx, renewalLine, maxRequests)
	}
	return c.enterLine(ctx, requestLine, maxRequests)
}

// enterLine waits for a place in the caller's line with the given name.
func (c *Conn) enterLine(ctx context.Context, name string, places int64) (leave func(), err error) {
	caller, ok := c.effectiveCaller(ctx)
	if !ok {
		return func() {}, nil
	}
	return c.turns.Enter(ctx, fmt.Sprint(name, caller), int(places))
}
