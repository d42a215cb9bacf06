package conn

import (
	"context"
	"fmt"
)

// A gateway's callers share one connection, with its streams and write slots. To keep a burst from one caller from
// using them up, each caller waits in queues of its own. Callers are told apart by their logins.
// The client's own requests do not wait in any queue.

// maxRequests is how many requests one caller may have in flight; the same limit applies separately to its renewals. It is half
// the number of pending writes that a member always allows, so one caller's burst does not make the member refuse others.
const maxRequests = 128

// A caller has these two queues, and one more for each Class.
const (
	requestQueue = "requests"
	renewalQueue = "renewals"
)

// limitGatewayCaller waits until the gateway's caller in ctx, if there is one, may send another request. It fails only
// if ctx ends.
func (c *Conn) limitGatewayCaller(ctx context.Context, p Policy) (leave func(), err error) {
	if p.Renewal {
		return c.awaitPlace(ctx, renewalQueue, maxRequests)
	}
	return c.awaitPlace(ctx, requestQueue, maxRequests)
}

// awaitPlace waits for a place in the caller's queue with the given name.
func (c *Conn) awaitPlace(ctx context.Context, name string, places int64) (release func(), err error) {
	caller, ok := c.effectiveCaller(ctx)
	if !ok {
		return func() {}, nil
	}
	return c.turns.Acquire(ctx, fmt.Sprint(name, caller), int(places))
}
