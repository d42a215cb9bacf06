package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/chaos/traffic"
	"github.com/fencelock/fencelock/test/chaos/world"
)

// startEtcd starts the etcd that is installed on this machine.
func startEtcd(ctx context.Context, s *deployment) {
	_, err := exec.LookPath("etcd")
	check(err, "apt-get install etcd-server")
	s.cluster(":2379", func(i int, dir string, addresses []string) *exec.Cmd {
		var all []string
		for _, address := range addresses {
			all = append(all, address+"=http://"+address+":2380")
		}
		own, peer := "http://"+addresses[i]+":2379", "http://"+addresses[i]+":2380"
		return exec.Command("etcd", "--name", addresses[i], "--data-dir", dir, "--initial-cluster", strings.Join(all, ","),
			"--listen-client-urls", own, "--advertise-client-urls", own, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer)
	})
	s.await(ctx)
}

// startPlainEtcd starts the version of etcd that fencelock embeds, without fencelock.
func startPlainEtcd(ctx context.Context, s *deployment) {
	s.cluster(":2379", func(i int, dir string, addresses []string) *exec.Cmd {
		return exec.Command(must(os.Executable()), append([]string{"etcd", dir, addresses[i]}, addresses...)...)
	})
	s.await(ctx)
}

// runPlainEtcd runs one etcd member until ctx ends. It has etcd's defaults, except that it
// logs only errors: fencelock's members do not pay for a log here either.
func runPlainEtcd(ctx context.Context, dir, address string, all []string) {
	var peers []string
	for _, other := range all {
		peers = append(peers, other+"=http://"+other+":2380")
	}
	cfg := embed.NewConfig()
	cfg.Name = address
	cfg.Dir = dir
	cfg.LogLevel = "error"
	cfg.InitialCluster = strings.Join(peers, ",")
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: address + ":2379"}}
	cfg.AdvertiseClientUrls = cfg.ListenClientUrls
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: address + ":2380"}}
	cfg.AdvertisePeerUrls = cfg.ListenPeerUrls
	must(embed.StartEtcd(cfg))
	<-ctx.Done()
}

// await waits until the members of fencelock or etcd have a leader.
func (s *deployment) await(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	c := s.dialRoot()
	defer c.Close()
	check(world.Until(ctx, func() error { _, err := c.Get(ctx, "ready"); return err }), "no leader")
}

// dialEtcd returns a plain etcd client, which is logged in if there is a user.
func dialEtcd(endpoints []string, user string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, Username: user, Password: user, Logger: zap.NewNop()}))
}

// connectEtcd uses the lock recipe of etcd's client. If compareOwner is set, reads and writes of
// records are conditional on IsOwner. Reads need the comparison too: otherwise a stale
// holder could read a pruned list, and the checks would count its items as lost.
func connectEtcd(compareOwner bool) dialer {
	return func(_ context.Context, endpoints []string, ttl time.Duration) (conn, error) {
		c := dialEtcd(endpoints, "")
		session, err := concurrency.NewSession(c, concurrency.WithTTL(int(ttl.Seconds())))
		if err != nil {
			c.Close()
			return conn{}, err
		}
		lock := func(ctx context.Context, name string) (traffic.Lock, error) {
			l := concurrency.NewMutex(session, name)
			err := l.Lock(ctx)
			select {
			case <-session.Done(): // Lock succeeds even if the client has stopped renewing the lease
				err = cmp.Or(err, concurrency.ErrSessionExpired)
			default:
			}
			var compare []clientv3.Cmp
			if compareOwner {
				compare = append(compare, l.IsOwner())
			}
			return traffic.Lock{Unlock: l.Unlock, Record: etcdRecord(c, "record/"+name, compare...)}, err
		}
		return conn{lock: lock, close: func() { session.Close(); c.Close() }}, nil
	}
}

func etcdRecord(c *clientv3.Client, key string, compare ...clientv3.Cmp) traffic.Record {
	return traffic.Record{
		Load: func(ctx context.Context) (_ []byte, err error) {
			var found *clientv3.GetResponse
			if compare == nil {
				found, err = c.Get(ctx, key)
			} else if done, err := c.Txn(ctx).If(compare...).Then(clientv3.OpGet(key)).Commit(); err == nil && done.Succeeded {
				found = (*clientv3.GetResponse)(done.Responses[0].GetResponseRange())
			} else {
				return nil, cmp.Or(err, fencing.ErrNotHeld)
			}
			if err != nil || len(found.Kvs) == 0 {
				return nil, err
			}
			return found.Kvs[0].Value, nil
		},
		Save: func(ctx context.Context, text []byte) error {
			done, err := c.Txn(ctx).If(compare...).Then(clientv3.OpPut(key, string(text))).Commit()
			if err != nil {
				return fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
			}
			if !done.Succeeded {
				return fencing.ErrNotHeld
			}
			return nil
		},
	}
}
