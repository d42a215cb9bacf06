package gateway

import (
	"context"
	"net"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A wrong password or a forged JWT can wait at a member for seconds, and takes one of the 4,096 streams that a member allows
// the API's connection. Renewals need those streams too, so logins take turns. A holder must never wait for a stranger's turn,
// even if both come through one proxy, and so have the same address and connection. There are three queues:
//
//   - "known" has the logins whose name and password have logged in before.
//   - "at once" has the logins that a member can tell from a stranger's without delay: a JWT, which a known key may have signed,
//     and the renewal of a session, whose lease strangers cannot guess. If the member finds neither, it says so in place of
//     waiting. So a stranger's turn in this queue lasts one round trip.
//   - "strangers" has all other logins, and those that a member has sent back.

// These constants limit the concurrent logins of strangers. Known callers have only the last limit.
const (
	maxLoginsByConnection = 4
	maxLoginsByUser       = 128 // per user and host; all JWTs count as one user
	maxLoginsByHost       = 256
	maxLoginsUnderWay     = 1024
)

// These constants limit the logins that are answered at once. Their turns are short, so a few keep a member busy.
const (
	maxAtOnceByUser   = 16
	maxAtOnceByHost   = 64
	maxAtOnceUnderWay = 256
)

// askAgainAfter is how long a login that was sent back waits among strangers before it starts over. By then, the member
// has probably fetched the JWT's new key, or learned of the new session.
const askAgainAfter = 2 * time.Second

type leaseToRenewKey struct{}

// withLeaseToRenew returns a context whose logins name the lease of a session.
func withLeaseToRenew(ctx context.Context, lease int64) context.Context {
	return context.WithValue(ctx, leaseToRenewKey{}, lease)
}

func leaseToRenew(ctx context.Context) int64 {
	lease, _ := ctx.Value(leaseToRenewKey{}).(int64)
	return lease
}

// send sends a login when it is its turn. It returns errAbandoned if the turn has not come in time.
func (l *logins) send(ctx context.Context, address, user, password string, known bool) (*clientv3.AuthenticateResponse, error) {
	inTurn := func(queuing, sending context.Context, limits ...wait.Limit) (*clientv3.AuthenticateResponse, error) {
		endTurn, err := l.turns.AcquireAll(queuing, limits...)
		if err != nil {
			return nil, errAbandoned
		}
		defer endTurn()
		return l.etcd.Authenticate(sending, user, password)
	}

	if known {
		return inTurn(ctx, ctx, wait.Limit{Key: "known", Permits: maxLoginsUnderWay})
	}

	// A login queues by connection, by user and by host first, so that a burst from one caller leaves room for others.
	host, _, _ := net.SplitHostPort(address)
	limits := func(queue string, byUser, byHost, inAll int) []wait.Limit {
		return []wait.Limit{
			{Key: queue + " connection " + address, Permits: maxLoginsByConnection},
			{Key: queue + " user " + host + " " + user, Permits: byUser},
			{Key: queue + " host " + host, Permits: byHost},
			{Key: queue, Permits: inAll},
		}
	}
	amongStrangers := limits("strangers", maxLoginsByUser, maxLoginsByHost, maxLoginsUnderWay)

	mayBeJWT := strings.Count(password, ".") == 2
	if !mayBeJWT && leaseToRenew(ctx) == 0 {
		return inTurn(ctx, ctx, amongStrangers...)
	}

	atOnce := metadata.AppendToOutgoingContext(ctx, keys.LoginAtOnce, "true")
	resp, err := inTurn(ctx, atOnce, limits("at once", maxAtOnceByUser, maxAtOnceByHost, maxAtOnceUnderWay)...)
	if status.Convert(err).Message() != keys.LoginWouldWait {
		return resp, err
	}

	queuing, cancel := context.WithTimeout(ctx, askAgainAfter)
	defer cancel()
	return inTurn(queuing, ctx, amongStrangers...)
}
