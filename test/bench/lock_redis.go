package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

const redisPort = "6379"

// redisService is a single, secured Redis that syncs each write.
func redisService() service {
	return service{name: "Redis", start: startRedis, dial: dialer(connectRedis).dial, security: certificates}
}

func startRedis(ctx context.Context, s *deployment) {
	only := s.startRedisServers(ctx, 1)[0]
	s.endpoints = []string{redisURL(userName(0), only.address())}
}

// redisURL returns the URL with which a user logs in. A user's password is its name.
func redisURL(user, address string) string {
	return fmt.Sprintf("rediss://%s:%s@%s", user, user, address)
}

// redisServer is one secured Redis.
type redisServer struct {
	*member
	root login
}

// startRedisServers starts n servers that ask each client for a certificate, and then for a password. They have one
// ordinary user, and root for their administration and for replicas.
func (s *deployment) startRedisServers(ctx context.Context, n int) (all []redisServer) {
	_, err := exec.LookPath("redis-server")
	check(err, "apt-get install redis-server")

	hosts := world.Loopback(n, 0).Members
	s.createCertificates(names(hosts, func(h *world.Host) string { return h.Address }))

	for _, host := range hosts {
		own := filepath.Join(s.tlsDir, host.Address)
		user := userName(0)
		args := []string{
			"--dir", s.tempDir(), "--save", "", "--appendonly", "yes", "--appendfsync", "always",
			"--bind", host.Address, "--port", "0", "--tls-port", redisPort,
			"--tls-cert-file", own + ".pem", "--tls-key-file", own + ".key", "--tls-ca-cert-file", s.root.files.CACert,
			"--tls-replication", "yes", "--masteruser", admin.Root, "--masterauth", admin.Root,
			"--user", "default", "off",
			"--user", admin.Root, "on", ">" + admin.Root, "+@all", "~*",
			"--user", user, "on", ">" + user, "+@all", "-@dangerous", "+info", // redisfence needs INFO
		}
		for _, prefix := range userPrefixes {
			args = append(args, "~"+prefix+"*")
		}

		r := redisServer{member: s.launch(host, func() *exec.Cmd { return exec.Command("redis-server", args...) }), root: s.root}
		check(r.administer(ctx, "PING"), "Redis, which must have been built with TLS")
		all = append(all, r)
	}
	return all
}

func (r redisServer) address() string { return net.JoinHostPort(r.host.Address, redisPort) }

// administer sends a command as root. It tries for a minute, because the server may still be starting.
func (r redisServer) administer(ctx context.Context, command ...any) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	settings := redisSettings(redisURL(admin.Root, r.address()))
	settings.TLSConfig = r.root.tlsConfig()
	return world.Until(ctx, func() error {
		probe, err := net.Dial("tcp", r.address()) // Redis's client would log each refused connection
		if err != nil {
			return err
		}
		probe.Close()

		c := redis.NewClient(settings)
		defer c.Close()
		return c.Do(ctx, command...).Err()
	})
}

// redisPair is a Redis and its replica, treated as one server. When it crashes, the replica is
// promoted, without the last second of writes.
type redisPair struct {
	redisServer // the primary
	replica     redisServer
	proxy       *netfault.Proxy // leads to the primary
}

func startRedisPair(ctx context.Context, s *deployment) {
	both := s.startRedisServers(ctx, 2)
	p := &redisPair{redisServer: both[0], replica: both[1], proxy: must(netfault.Listen("127.0.0.1:0", both[0].address()))}
	s.cleanup(func() { p.proxy.Close() })

	check(p.replicate())
	s.endpoints = []string{redisURL(userName(0), p.proxy.Addr())}
	s.servers = []server{p}
}

// replicate makes the replica follow the primary.
func (p *redisPair) replicate() error {
	return p.replica.administer(context.Background(), "REPLICAOF", p.host.Address, redisPort)
}

func (p *redisPair) Crash() error {
	check(p.replica.administer(context.Background(), "REPLICAOF", "NO", "ONE"))
	time.Sleep(time.Second) // the replica misses the writes of this second

	check(errors.Join(p.redisServer.Crash(), p.proxy.Close()))
	p.redisServer, p.replica = p.replica, p.redisServer
	p.proxy = must(netfault.Listen(p.proxy.Addr(), p.address()))
	return nil
}

func (p *redisPair) Launch(...string) error {
	return errors.Join(p.replica.Launch(), p.replicate())
}

// redisSettings parses host:port or a URL.
func redisSettings(endpoint string) *redis.Options {
	if !strings.Contains(endpoint, "://") {
		endpoint = "redis://" + endpoint
	}
	settings, err := redis.ParseURL(endpoint)
	if err != nil { // do not print err, which may quote the password
		check(errors.New("-redis needs HOST:PORT or redis://:PASSWORD@HOST:PORT/NUMBER"))
	}
	return settings
}

// connectRedis locks with redsync on one Redis, and extends the locks that it holds. Waiters
// poll every 50 to 250 ms, which is redsync's default, but never give up.
func connectRedis(ctx context.Context, to target) (conn, error) {
	settings := redisSettings(to.endpoints[0])
	settings.TLSConfig = cmp.Or(to.login.tlsConfig(), settings.TLSConfig)
	settings.PoolSize = 64
	c := redis.NewClient(settings)
	if err := c.Ping(ctx).Err(); err != nil { // redsync would not say why it fails
		return conn{}, errors.Join(err, c.Close())
	}

	locks := redsync.New(goredis.NewPool(c))
	lock := func(ctx context.Context, name string) (traffic.Lock, error) {
		l := locks.NewMutex(name, redsync.WithTries(math.MaxInt), redsync.WithExpiry(to.ttl))
		if err := l.LockContext(ctx); err != nil {
			return traffic.Lock{}, err
		}

		held, unlocked := context.WithCancel(context.Background())
		go func() {
			for sleep(held, to.ttl/3); held.Err() == nil; sleep(held, to.ttl/3) {
				_, _ = l.ExtendContext(held) // if this fails, the holder does not notice
			}
		}()

		unlock := func(ctx context.Context) error {
			unlocked()
			_, err := l.UnlockContext(ctx)
			return err
		}
		return traffic.Lock{Unlock: unlock, Record: traffic.Record{
			Load: func(ctx context.Context) ([]byte, error) {
				return c.GetRange(ctx, recordName(name), 0, -1).Bytes() // GET would fail for a missing key
			},
			Save: func(ctx context.Context, text []byte) error { return c.Set(ctx, recordName(name), text, 0).Err() },
		}}, nil
	}

	return conn{lock: lock, close: func() { c.Close() }}, nil
}
