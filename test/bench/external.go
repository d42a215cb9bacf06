package main

import (
	"context"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// useExternal points the trial at the user's own server, and takes one lock to check that it
// is usable.
func (t *trial) useExternal(ctx context.Context, address string) {
	t.deployment.endpoints = []string{address}
	if t.flag == "etcd" || t.flag == "zookeeper" { // these clients would keep trying, and not say why
		probe, err := net.DialTimeout("tcp", address, 5*time.Second)
		check(err, "-"+t.flag+" needs the host:port of a running server")
		probe.Close()
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	late := time.AfterFunc(11*time.Second, func() { // ZooKeeper's client ignores ctx
		defer exit()
		check(errors.New("no lock within 10 s"), t.name)
	})
	defer late.Stop()

	c, err := t.dial(ctx, target{endpoints: t.deployment.endpoints, ttl: defaultTTL})
	check(err, "-"+t.flag+" (see -help)")
	l, err := c.lock(ctx, t.id+"/reachable")
	check(err, t.name)
	check(l.Unlock(ctx), t.name)
	c.close()

	if t.clean != nil {
		t.deployment.cleanup(func() { t.clean(t.deployment.endpoints, t.id) })
	}
}

// isLocal reports whether the address of a service names only loopback addresses and Unix sockets. It parses the address as
// the service's client would, and resolves no name but localhost.
func isLocal(service, address string) bool {
	var hosts []string
	switch service {
	case "postgres":
		cfg := must(pgconn.ParseConfig(address))
		hosts = append(hosts, cfg.Host)
		for _, fallback := range cfg.Fallbacks {
			hosts = append(hosts, fallback.Host)
		}
	case "redis":
		hosts = append(hosts, redisSettings(address).Addr)
	default:
		hosts = append(hosts, address)
	}

	for _, host := range hosts {
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}
		if host != "localhost" && !strings.HasPrefix(host, "/") && !net.ParseIP(host).IsLoopback() {
			return false
		}
	}
	return true
}
