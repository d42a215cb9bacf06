package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/certs"
	"github.com/fencelock/fencelock/internal/keys"
)

// fleetUsers is how many users the clients of a fleet share.
const fleetUsers = 10

// securedFleet is fencelock with TLS on all ports, signed logins, and users that have certificates, or else passwords.
func securedFleet(certificates bool) fleetService {
	var users []string
	for i := range fleetUsers {
		users = append(users, fmt.Sprint("user", i))
	}
	var dir string // has the certificates of the members that were started last
	start := func(ctx context.Context, s *deployment) {
		dir = s.folder()
		launchFencelock(s, func(addresses []string) []string {
			must(certs.Create(certs.Config{Dir: dir, Hosts: addresses, Clients: append(users, admin.Root), JWT: true}))
			return []string{"--tls-dir", dir, fmt.Sprint("--client-cert-auth=", certificates)}
		})
		s.root = clientv3.Config{TLS: rootTLS(dir)}
		s.await(ctx)
		for _, user := range users {
			s.grant(ctx, user, "busy/")
			s.grant(ctx, user, "held/")
		}
		etcd := s.dialRoot()
		defer etcd.Close()
		operator := admin.New(admin.Config{Etcd: etcd})
		check(operator.AddUser(ctx, admin.Root, admin.Root))
		check(operator.EnableAuth(ctx))
		s.root.Username, s.root.Password = admin.Root, admin.Root
	}

	var dialed atomic.Int64
	dial := func(endpoints []string, ttl time.Duration) fleetClient {
		user := users[dialed.Add(1)%fleetUsers]
		cfg := client.Config{Endpoints: endpoints, TLSFiles: client.TLSFiles{CACert: filepath.Join(dir, "ca.pem")}}
		if certificates {
			cfg.TLSFiles.Cert, cfg.TLSFiles.Key = filepath.Join(dir, user+".pem"), filepath.Join(dir, user+".key")
		} else {
			cfg.Username, cfg.Password = user, user
		}
		return dialFencelock(cfg, ttl, 0)
	}
	if certificates {
		return fleetService{"TLS and certificates", start, dial}
	}
	return fleetService{"TLS and passwords", start, dial}
}

func rootTLS(dir string) *tls.Config {
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(filepath.Join(dir, "ca.pem"))))
	pair := must(tls.LoadX509KeyPair(filepath.Join(dir, "root.pem"), filepath.Join(dir, "root.key")))
	return &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{pair}}
}

// dialRoot returns a plain etcd client that has all rights.
func (s *deployment) dialRoot() *clientv3.Client {
	cfg := s.root
	cfg.Endpoints, cfg.Logger = s.endpoints, zap.NewNop()
	return must(clientv3.New(cfg))
}

// grant gives a user a prefix. A new user gets its name as its password.
func (s *deployment) grant(ctx context.Context, user, prefix string) {
	etcd := s.dialRoot()
	defer etcd.Close()
	password := func() (string, error) { return user, nil }
	check(admin.New(admin.Config{Etcd: etcd}).Grant(ctx, user, must(keys.NewSpace("")), prefix, admin.ReadWrite, password))
}

// moveLeader hands the leadership to another member, as a leader does before it stops.
func (s *deployment) moveLeader(ctx context.Context) {
	etcd := s.dialRoot()
	defer etcd.Close()
	var leader string
	var follower uint64
	for _, endpoint := range s.endpoints {
		if status := must(etcd.Status(ctx, endpoint)); status.Leader == status.Header.MemberId {
			leader = endpoint
		} else {
			follower = status.Header.MemberId
		}
	}
	conn := must(etcd.Dial(leader))
	defer conn.Close()
	must(pb.NewMaintenanceClient(conn).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: follower}))
}

// securityCost measures lock and unlock with TLS and users, and without.
func securityCost(ctx context.Context, opts fleetOptions) {
	plain := load{service: fencelockFleet(0), sessions: opts.scale(1024), clients: opts.clients}
	loads := []load{plain, plain.on(securedFleet(false)), plain.on(securedFleet(true))}
	samples := measureLoads(ctx, opts, loads)
	printHeader("lock and unlock", "service", "rate", "against neither TLS nor users", "members, per pair", "sessions lost", "failed calls")
	for i, l := range loads {
		against, total := "", samples[i].total()
		if i > 0 {
			against = ratios(samples[i].rates(), samples[0].rates())
		}
		printRow(thousands(l.sessions)+" sessions", l.service.name, samples[i].rate(), against, total.perPair(total.memberCPU),
			total.sessionsLost, total.failures)
	}
}

// manyClients measures holders that are each a client of their own and do nothing. Then it grants
// another user a prefix, hands the leadership to another member, and kills that one.
func manyClients(service fleetService) func(context.Context, fleetOptions) {
	return func(ctx context.Context, opts fleetOptions) {
		var servers deployment
		defer servers.stop()
		service.start(ctx, &servers)
		n := opts.scale(5000)
		holders := openFleet(ctx, service, servers.endpoints, n, n, opts.ttl)
		defer holders.close()
		holders.hold(ctx, "held/")

		begin := time.Now()
		clientsBefore, membersBefore := cpu(os.Getpid()), servers.cpu()
		sleep(ctx, 2*opts.ttl) // by default, that is as long as a client reuses a login
		clients, members := cpu(os.Getpid())-clientsBefore, servers.cpu()-membersBefore
		seconds := time.Since(begin).Seconds()
		lostIdle := holders.locksLost()

		servers.grant(ctx, "another", "other/")
		sleep(ctx, opts.ttl)
		lostGranted := holders.locksLost()
		servers.moveLeader(ctx)
		sleep(ctx, 2*opts.ttl) // a new leader restarts every lease
		lostMoved := holders.locksLost()
		check(servers.leaderLast(ctx)[2].Crash())
		sleep(ctx, 2*opts.ttl)
		check(ctx.Err())

		share := func(cpu time.Duration) string { return fmt.Sprintf("%.1f %%", 100*cpu.Seconds()/seconds) }
		printHeader("idle clients", "service", "members, of a core", "clients, of a core", "locks lost while idle", "after a grant",
			"after a change of the leader", "after kill -9 of the leader")
		printRow(thousands(n), service.name, share(members), share(clients), lostIdle, lostGranted-lostIdle,
			lostMoved-lostGranted, holders.locksLost()-lostMoved)
	}
}
