package conn

import (
	"context"
	"fmt"

	"google.golang.org/grpc/metadata"
)

// A gateway's callers share one connection, with its streams and its slots for writes. So that a burst of one
// caller does not use them up, each caller waits for them in lines of its own. Callers differ in the metadata of
// their requests, which has their login. A request without metadata is the client's own, and takes no turn.

// maxRequests is how many requests of one caller are under way, and as many renewals. It is half of the
// writes that may always be pending at a member, so one caller's burst does not make that refuse others.
const maxRequests = 128

// These name the lines of a caller, besides one for each Class.
const (
	requestLine = "requests"
	renewalLine = "renewals"
)

// awaitTurn waits until the caller may send another request. It fails only if ctx ends.
func (c *Conn) awaitTurn(ctx context.Context) (leave func(), err error) {
	if ctx.Value(withoutBudgetKey{}) != nil {
		return c.enterLine(ctx, renewalLine, maxRequests)
	}
	return c.enterLine(ctx, requestLine, maxRequests)
}

// enterLine waits for one of the places in the caller's line of this name.
func (c *Conn) enterLine(ctx context.Context, name string, places int64) (leave func(), err error) {
	caller, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		return func() {}, nil
	}
	return c.turns.Enter(ctx, fmt.Sprint(name, caller), int(places))
}
