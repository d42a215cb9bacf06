// Package lookup dials hosts by name, and remembers their addresses for the time when the name server fails.
//
// Go keeps no cache of names, so each new connection depends on the name server. But new connections are needed most
// just after a machine has died, which may have run the name server too.
//
// Every dial still looks its name up, and a successful lookup always replaces what was known. The last known addresses
// serve only if the lookup fails or is late. A late lookup goes on, so that the next dial has its result. Any failure
// counts, even "no such host", because a name server that has lost its records says that too.
//
// An address may have been given to another host since. Only the dial sees it, so TLS still verifies the name.
package lookup

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// lookupTimeout bounds every lookup. Resolvers usually give up much sooner.
	lookupTimeout = 30 * time.Second

	// staggerDelay is how long an address has before the next one is dialed too, as RFC 8305 recommends.
	staggerDelay = 250 * time.Millisecond
)

// Cache remembers the addresses of the hosts that it is asked for. It never forgets one, so the names must come from a
// bounded set, such as the members of a cluster.
type Cache struct {
	lifetime context.Context
	resolver *net.Resolver
	maxWait  time.Duration

	mu        sync.Mutex
	addresses map[string][]net.IPAddr // from the last lookup that succeeded
	running   map[string]query
}

// query is a lookup in the background, which concurrent dials share.
type query struct {
	began time.Time
	done  chan struct{}
}

// NewCache returns a Cache whose background lookups end with ctx. A lookup is late once it has taken maxWait.
func NewCache(ctx context.Context, maxWait time.Duration) *Cache {
	return &Cache{
		lifetime:  ctx,
		resolver:  net.DefaultResolver,
		maxWait:   maxWait,
		addresses: map[string][]net.IPAddr{},
		running:   map[string]query{},
	}
}

// Refresh starts a lookup of a name, unless one is running, so that its addresses are known before the first dial.
func (c *Cache) Refresh(name string) {
	if isName(name) {
		c.start(name)
	}
}

// Dial connects to a TCP address, as dialer would. The dialer's Timeout applies to the lookup, and then to each address.
func (c *Cache) Dial(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	name, port, err := net.SplitHostPort(address)
	if err != nil || !isName(name) {
		return dialer.DialContext(ctx, "tcp", address)
	}

	addresses, err := c.resolve(ctx, name, cmp.Or(dialer.Timeout, lookupTimeout))
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return dialAny(ctx, dialer, addresses, port)
}

func isName(host string) bool {
	_, err := netip.ParseAddr(host)
	return err != nil && host != ""
}

// resolve returns the current addresses of a name, or else the last known ones. Its errors are those of a lookup.
func (c *Cache) resolve(ctx context.Context, name string, timeout time.Duration) ([]net.IPAddr, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if c.known(name) == nil {
		return c.lookUp(ctx, name)
	}

	q := c.start(name)
	select {
	case <-q.done:
	case <-time.After(c.maxWait - time.Since(q.began)): // a hung lookup delays only the dials at its start
	case <-ctx.Done():
	}
	return c.known(name), nil
}

func (c *Cache) known(name string) []net.IPAddr {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addresses[name]
}

// start returns the background lookup of a name, which may be a new one.
func (c *Cache) start(name string) query {
	c.mu.Lock()
	defer c.mu.Unlock()
	if q, running := c.running[name]; running {
		return q
	}

	q := query{began: time.Now(), done: make(chan struct{})}
	c.running[name] = q
	go func() {
		defer close(q.done)
		ctx, cancel := context.WithTimeout(c.lifetime, lookupTimeout)
		defer cancel()
		_, _ = c.lookUp(ctx, name) // a failure leaves the known addresses

		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.running, name)
	}()
	return q
}

// lookUp asks the name server, and remembers its answer.
func (c *Cache) lookUp(ctx context.Context, name string) ([]net.IPAddr, error) {
	addresses, err := c.resolver.LookupIPAddr(ctx, name)
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.addresses[name] = addresses
	return addresses, nil
}

// dialAny returns the first connection to any of the addresses, or else the first error. It dials the next address as
// soon as one has failed, or has been silent for staggerDelay.
func dialAny(ctx context.Context, dialer *net.Dialer, addresses []net.IPAddr, port string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result, len(addresses))
	open := 0

	ctx, cancel := context.WithCancel(ctx)
	defer func() {
		cancel()
		for range open {
			if late := <-results; late.err == nil {
				_ = late.conn.Close()
			}
		}
	}()

	var firstErr error
	for len(addresses) > 0 || open > 0 {
		var nextDue <-chan time.Time
		if len(addresses) > 0 {
			address := net.JoinHostPort(addresses[0].String(), port)
			addresses = addresses[1:]
			nextDue = time.After(staggerDelay)
			open++
			go func() {
				conn, err := dialer.DialContext(ctx, "tcp", address)
				results <- result{conn, err}
			}()
		}

		select {
		case r := <-results:
			open--
			if r.err == nil {
				return r.conn, nil
			}
			firstErr = cmp.Or(firstErr, r.err)
		case <-nextDue:
		}
	}
	return nil, firstErr
}
