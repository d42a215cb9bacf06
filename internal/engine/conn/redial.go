package conn

import (
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/balancer"

	"github.com/fencelock/fencelock/internal/wait"
)

// reconnect sets how often to redial an unreachable member. gRPC's default backoff grows to two minutes, so
// locks would stay unavailable for that long after a long outage.
var reconnect = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 3, Jitter: 0.2, MaxDelay: 2 * time.Second},
	MinConnectTimeout: maxUnanswered,
}

// maxUnanswered is how long an attempt to connect or a ping may go unanswered if nothing shows that a new connection would do
// better; see connector.go and halfopen.go. It is the time that a member, like any gRPC server, allows for a handshake.
const maxUnanswered = 2 * time.Minute

// redialDelay is the average delay added to the reconnect backoff while the client does not need the member.
const redialDelay = 10 * time.Second

// redialer decides when to dial a member again after a dial has failed or has been silent for too long.
//
// A client that is connected to a majority of the members can reach every quorum, so it postpones the dial. Otherwise a fleet
// would spend more time dialing a dead member than renewing leases, and would flood it with handshakes when it came back.
// The client makes its postponed dials as soon as it loses that majority. It also does so when a request turns to a second
// member, because connections that have gone silent still count as connected.
//
// The zero redialer has no majority. It needs no closing, because gRPC ignores a dial of a connection that has been closed.
type redialer struct {
	mu        sync.Mutex
	majority  bool
	postponed map[balancer.SubConn]*time.Timer
}

// redial dials a member, now or later.
func (r *redialer) redial(member balancer.SubConn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.majority {
		member.Connect()
		return
	}

	if r.postponed == nil {
		r.postponed = map[balancer.SubConn]*time.Timer{}
	}
	r.postponed[member] = time.AfterFunc(wait.Jitter(redialDelay), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.postponed, member)
		member.Connect()
	})
}

// setMajority records whether the client is connected to a majority of its endpoints.
func (r *redialer) setMajority(majority bool) {
	r.mu.Lock()
	r.majority = majority
	r.mu.Unlock()

	if !majority {
		r.dialPostponed()
	}
}

// dialPostponed makes the postponed dials now.
func (r *redialer) dialPostponed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for member, timer := range r.postponed {
		if timer.Stop() {
			member.Connect()
		}
	}
	clear(r.postponed)
}
