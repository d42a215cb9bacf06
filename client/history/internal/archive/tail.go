package archive

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/history"
)

const (
	// tailTimeout is how long a follower waits for a member before trying the next one.
	tailTimeout = history.TailWait + 2*time.Second

	// roundPause is the delay after a round in which no member answered.
	roundPause = 200 * time.Millisecond
)

// Cluster returns the ID of the members' cluster.
func (m *Members) Cluster() uint64 { return m.cluster }

// Tail returns the next events from the member that answered last time or, if that member fails, from another. If none
// of the responding members has the events, Tail returns the shortest gap that any of them reports. It gives up when no
// member has answered for the request timeout.
func (m *Members) Tail(ctx context.Context, req history.TailRequest) (history.Tail, error) {
	for began := time.Now(); ; {
		var gap *history.Tail
		var failure error
		for range len(m.addresses) {
			tail, err := m.askForTail(ctx, req)
			switch {
			case err == nil && tail.Gap == nil:
				return tail, nil
			case ctx.Err() != nil, conn.Decided(err), status.Code(err) == codes.InvalidArgument:
				return history.Tail{}, m.explain(ctx, err)
			case err == nil && (gap == nil || tail.Next.Before(gap.Next)):
				gap = &tail
			case err != nil && (failure == nil || rank(err) > rank(failure)):
				failure = err
			}
			m.addresses = slices.Concat(m.addresses[1:], m.addresses[:1])
		}

		if gap != nil {
			return *gap, nil
		}

		// A request with a position proves that some member has kept a history.
		notKept := status.Code(failure) == codes.Unimplemented && req.From.Revision == 0
		if notKept || time.Since(began) > m.conn.Timeout() || !wait.Sleep(ctx, roundPause) {
			return history.Tail{}, m.explain(ctx, cmp.Or(failure, errNoMember))
		}
	}
}

// askForTail sends the request to the first address.
func (m *Members) askForTail(ctx context.Context, req history.TailRequest) (tail history.Tail, _ error) {
	ctx, cancel := context.WithTimeout(ctx, tailTimeout)
	defer cancel()

	if err := m.invoke(ctx, m.addresses[0], history.TailMethod, req, &tail); err != nil {
		return tail, err
	}
	if tail.Cluster != m.cluster {
		return tail, errNoMember
	}
	return tail, nil
}
