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

	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

func startRedis(_ context.Context, s *deployment) {
	server := must(servers.RunRedis())
	s.serve(server, server.Addr())
}

// redisService is a single, secured Redis that syncs each write.
func redisService() service {
	return service{name: "Redis", start: startSecuredRedis, dial: dialer(connectRedis).dial, security: certificates}
}

// startSecuredRedis starts a Redis that asks each client for a certificate, and then for the password of its only user.
func startSecuredRedis(ctx context.Context, s *deployment) {
	host := world.Loopback(1, 0).Members[0]
	s.createCertificates([]string{host.Address})
	user := userName(0)
	s.endpoints = []string{fmt.Sprintf("rediss://%s:%s@%s:6379", user, user, host.Address)}

	own := filepath.Join(s.tlsDir, host.Address)
	args := []string{
		"--dir", s.tempDir(), "--save", "", "--appendonly", "yes", "--appendfsync", "always",
		"--bind", host.Address, "--port", "0", "--tls-port", "6379",
		"--tls-cert-file", own + ".pem", "--tls-key-file", own + ".key", "--tls-ca-cert-file", s.root.files.CACert,
		"--user", "default", "off",
		"--user", user, "on", ">" + user, "+@all", "-@dangerous",
	}
	for _, prefix := range userPrefixes {
		args = append(args, "~"+prefix+"*")
	}
	s.launch(host, func() *exec.Cmd { return exec.Command("redis-server", args...) })

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	check(world.Until(ctx, func() error {
		c, err := net.DialTimeout("tcp", host.Address+":6379", time.Second)
		if err != nil {
			return err
		}
		return c.Close()
	}), "Redis, which must have been built with TLS")
}

// redisPair is a Redis and its replica, treated as one server. When it crashes, the replica is
// promoted, without the last second of writes.
type redisPair struct {
	*servers.Server // the primary
	replica         *servers.Server
	proxy           *netfault.Proxy // leads to the primary
}

func startRedisPair(ctx context.Context, s *deployment) {
	var replica deployment
	startRedis(ctx, s)
	startRedis(ctx, &replica)
	s.cleanup(replica.stop)

	p := &redisPair{
		Server:  s.servers[0].(*servers.Server),
		replica: replica.servers[0].(*servers.Server),
		proxy:   must(netfault.Listen("127.0.0.1:0", s.endpoints[0])),
	}
	s.cleanup(func() { p.proxy.Close() })

	check(replicate(p.replica, p.Addr()))
	s.endpoints = []string{p.proxy.Addr()}
	s.servers = []server{p}
}

// replicate makes a server a replica of the given address. The address "NO:ONE" promotes it to a primary instead.
func replicate(server *servers.Server, of string) error {
	c := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer c.Close()
	host, port, _ := strings.Cut(of, ":")
	return c.Do(context.Background(), "REPLICAOF", host, port).Err()
}

func (p *redisPair) Crash() error {
	check(replicate(p.replica, "NO:ONE"))
	time.Sleep(time.Second) // the replica misses the writes of this second

	check(errors.Join(p.Server.Crash(), p.proxy.Close()))
	p.Server, p.replica = p.replica, p.Server
	p.proxy = must(netfault.Listen(p.proxy.Addr(), p.Addr()))
	return nil
}

func (p *redisPair) Launch(...string) error {
	return errors.Join(p.replica.Launch(), replicate(p.replica, p.Addr()))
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
