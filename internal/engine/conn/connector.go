package conn

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"

	"github.com/fencelock/fencelock/internal/wait"
)

// No time limit suits an attempt to connect. If a fleet's handshakes together take longer than the limit, each is thrown away
// and begun again, and the fleet never recovers. But if an attempt's packets have vanished, only a new attempt can succeed.
//
// So attempts are hedged, as requests are. One that has been silent for dialSilence goes on, and a second one starts beside
// it. If both stay silent, the one that has made less progress is replaced. As soon as one of them hears from the member, the
// other is dropped, unless it has heard something too. A slow member spends next to nothing on an attempt that has been dropped;
// see package trust.

const (
	// dialSilence is how long an attempt may hear nothing before the member counts as unreachable, and is dialed again.
	// A pause of up to 1.5 times maxDialPause is added, which grows with each further attempt.
	dialSilence  = 5 * time.Second
	maxDialPause = 1600 * time.Millisecond

	// nextAddressDelay replaces dialSilence while an endpoint has addresses that have not been tried, as a proxy can.
	// It is the delay that RFC 8305 recommends.
	nextAddressDelay = 250 * time.Millisecond
)

// connector is the balancer of one endpoint. It keeps one connection to it.
type connector struct {
	cc     balancer.ClientConn
	shared *balancerConn

	mu         sync.Mutex
	addresses  []resolver.Address
	links      []*link       // one or two, and only one if it is connected; none before the first update and after Close
	created    int           // how many links there have been for these addresses
	silence    *time.Timer   // calls hedgeIfSilent; nil until the first attempt
	backoff    wait.Backoff  // paces the hedged attempts
	hedgeDelay time.Duration // how long all attempts may be silent before another one starts
}

// link is one of gRPC's connections. It makes one attempt at a time, and pauses after each failure.
type link struct {
	balancer.SubConn
	socket atomic.Pointer[socket] // nil until the current attempt has a TCP connection

	// These are guarded by connector.mu.
	state connectivity.State
	began time.Time // when the current attempt began
}

// progress says how far an attempt has come.
type progress int

const (
	dialing  progress = iota // there is no TCP connection yet
	accepted                 // there is one, but nothing has arrived on it
	heard                    // the member has begun to answer the handshake
)

// progress returns how far the current attempt has come, and when it last advanced.
func (l *link) progress() (progress, time.Time) {
	s := l.socket.Load()
	if s == nil {
		return dialing, l.began
	}
	if last := s.lastHeard(); !last.IsZero() {
		return heard, last
	}
	return accepted, s.opened
}

// UpdateClientConnState connects to the endpoint, unless its addresses are the same as before.
func (c *connector) UpdateClientConnState(s balancer.ClientConnState) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	addresses := s.ResolverState.Endpoints[0].Addresses
	if len(addresses) == 0 {
		c.fail(errors.New("the endpoint has no address"))
		return balancer.ErrBadResolverState
	}
	if slices.EqualFunc(addresses, c.addresses, resolver.Address.Equal) {
		return nil
	}

	c.keepOnly(nil)
	c.addresses, c.created = addresses, 0
	c.report(connectivity.Connecting, base.NewErrPicker(balancer.ErrNoSubConnAvailable))
	l, err := c.addLink()
	if err != nil {
		return err
	}
	l.Connect()
	return nil
}

// addLink adds a link that has not dialed yet. It fails only if gRPC is closing the balancer.
func (c *connector) addLink() (l *link, err error) {
	first := c.created % len(c.addresses)
	addresses := slices.Concat(c.addresses[first:], c.addresses[:first])
	c.created++

	l = new(link)
	track := func(s *socket) {
		s.onFirstRead = func() { c.dropUnheard(l) }
		l.socket.Store(s)
	}
	l.SubConn, err = c.cc.NewSubConn(addresses, balancer.NewSubConnOptions{ //nolint:staticcheck // several addresses are still supported
		StateListener: func(s balancer.SubConnState) { c.update(l, s) },
		//nolint:staticcheck // its replacement, address attributes, cannot wrap the credentials that etcd's client chooses
		CredsBundle: bundle{trackingCredentials{c.shared.creds, c.shared.sockets, addresses[0].Addr, track}},
	})
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addresses[0].Addr, err)
	}
	c.links = append(c.links, l)
	return l, nil
}

// update handles a link's new state.
func (c *connector) update(l *link, s balancer.SubConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Contains(c.links, l) {
		return
	}

	previous := l.state
	l.state = s.ConnectivityState
	switch l.state {
	case connectivity.Connecting:
		l.began = time.Now()
		c.hedgeDelay = dialSilence + c.backoff.Next()
		if c.created < len(c.addresses) {
			c.hedgeDelay = nextAddressDelay
		}
		c.checkAfter(c.hedgeDelay)

	case connectivity.Ready:
		c.keepOnly(l)
		c.silence.Stop()
		c.backoff.Reset()
		l.socket.Load().established.Store(true)
		c.report(connectivity.Ready, linkPicker{l.SubConn})

	case connectivity.TransientFailure:
		if !slices.ContainsFunc(c.links, isConnecting) { // a member that refuses connections needs only one link
			c.keepOnly(l)
		}
		c.fail(s.ConnectionError)

	case connectivity.Idle:
		l.socket.Store(nil)
		if previous == connectivity.TransientFailure { // gRPC's backoff is over
			c.shared.redialer.redial(l.SubConn)
			return
		}
		c.report(connectivity.Connecting, base.NewErrPicker(balancer.ErrNoSubConnAvailable))
		l.Connect()

	case connectivity.Shutdown:
	}
}

func isConnecting(l *link) bool { return l.state == connectivity.Connecting }

func (c *connector) checkAfter(d time.Duration) {
	if c.silence == nil {
		c.silence = time.AfterFunc(d, c.hedgeIfSilent)
		return
	}
	c.silence.Reset(d)
}

// hedgeIfSilent starts another attempt if all links are in attempts that have been silent for too long.
func (c *connector) hedgeIfSilent() {
	c.mu.Lock()
	defer c.mu.Unlock()

	var best *link // has come furthest, or has waited longest
	var furthest progress
	var left time.Duration
	for _, l := range c.links {
		if !isConnecting(l) { // its next attempt sets the timer again
			return
		}
		p, at := l.progress()
		if best == nil || p > furthest || (p == furthest && l.began.Before(best.began)) {
			best, furthest = l, p
		}
		left = max(left, c.hedgeDelay-time.Since(at))
	}
	if best == nil {
		return
	}
	if left > 0 {
		c.checkAfter(left)
		return
	}

	switch address := c.addresses[0].Addr; {
	case c.created < len(c.addresses): // the endpoint is not unreachable until all its addresses have been tried
	case furthest == dialing:
		c.fail(fmt.Errorf("transport: %sdial tcp %s: i/o timeout", dialPrefix, address))
	default:
		c.fail(fmt.Errorf("transport: %s does not answer the handshake", address))
	}

	c.keepOnly(best)
	if l, err := c.addLink(); err == nil {
		c.shared.redialer.redial(l.SubConn)
	}
}

// dropUnheard is called when l first hears from the member. It drops the other link, unless that has heard something too.
func (c *connector) dropUnheard(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()

	alsoHeard := func(other *link) bool {
		p, _ := other.progress()
		return other != l && isConnecting(other) && p == heard
	}
	if len(c.links) > 1 && slices.Contains(c.links, l) && !slices.ContainsFunc(c.links, alsoHeard) {
		c.keepOnly(l)
		c.checkAfter(c.hedgeDelay)
	}
}

// keepOnly shuts down all links but one, which may be nil.
func (c *connector) keepOnly(kept *link) {
	c.links = slices.DeleteFunc(c.links, func(l *link) bool {
		if l != kept {
			l.Shutdown()
		}
		return l != kept
	})
}

// fail reports that the endpoint is unreachable. That lasts until it is connected.
func (c *connector) fail(reason error) {
	c.report(connectivity.TransientFailure, base.NewErrPicker(reason))
}

func (c *connector) report(state connectivity.State, picker balancer.Picker) {
	c.cc.UpdateState(balancer.State{ConnectivityState: state, Picker: picker})
}

// Close ends the connection, or the attempts to make one.
func (c *connector) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keepOnly(nil)
	if c.silence != nil {
		c.silence.Stop()
	}
}

// A connector is never idle, keeps its addresses if the resolver fails, and learns of its links' states in update.
func (*connector) ExitIdle()                                                  {}
func (*connector) ResolverError(error)                                        {}
func (*connector) UpdateSubConnState(balancer.SubConn, balancer.SubConnState) {}

// linkPicker picks an endpoint's connection.
type linkPicker struct{ connected balancer.SubConn }

func (p linkPicker) Pick(balancer.PickInfo) (balancer.PickResult, error) {
	return balancer.PickResult{SubConn: p.connected}, nil
}
