package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/go-zookeeper/zk"
	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/chaos/traffic"
	"github.com/fencelock/fencelock/test/chaos/world"
	"github.com/fencelock/fencelock/test/netfault"
	"github.com/fencelock/fencelock/test/servers"
)

// service is a running lock service and its usual client.
type service struct {
	name string
	dial dialer
	at   []string
}

// dialer connects a client. The locks have the given TTL.
type dialer func(ctx context.Context, at []string, ttl time.Duration) (caller, error)

// caller is one client of a service.
type caller struct {
	lock   func(ctx context.Context, name string) (traffic.Lock, error)
	close  func()
	update func(ctx context.Context, name string) error // reads and writes a lock's record; nil: under the lock, without a fence
}

// use takes and releases a lock, and reads and writes its record if update is set.
func (c caller) use(ctx context.Context, name string, update bool) error {
	if update && c.update != nil {
		return c.update(ctx, name)
	}
	l, err := c.lock(ctx, name)
	if err == nil && update {
		if _, err = l.Record.Load(ctx); err == nil {
			err = l.Record.Save(ctx, value())
		}
	}
	if err != nil {
		return err
	}
	return l.Unlock(ctx)
}

const (
	prefix     = "fencelock-bench/" // of the names of all locks in other services
	defaultTTL = 15 * time.Second   // TTL of the other services' locks when no holder pauses
)

func value() []byte { return make([]byte, 100) }

// site has the servers of one service.
type site struct {
	at    []string // where clients connect
	hosts []host   // servers that faults may hit; none if they are the user's own
	undo  []func() // in the order in which things were created

	namespaces bool         // each member of a cluster gets a network namespace, if possible
	net        *world.Hosts // those namespaces, or nil
}

// host is one server.
type host interface {
	Crash() error // with SIGKILL
	Launch(extra ...string) error
	Pause() error
	Resume() error
}

// cleanup makes stop call undo.
func (s *site) cleanup(undo func()) { s.undo = append(s.undo, undo) }

// stop ends the servers and removes their data, even if only some of them were started.
func (s *site) stop() {
	for _, undo := range slices.Backward(s.undo) {
		undo()
	}
}

func (s *site) folder() string {
	dir := must(os.MkdirTemp("", "fencelock-bench-"))
	s.cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// serve adds a server from package servers.
func (s *site) serve(server *servers.Server, at string) {
	s.cleanup(server.Remove)
	s.at, s.hosts = []string{at}, []host{server}
}

// cluster starts three members, each with its own directory and address. Clients use port.
func (s *site) cluster(port string, command func(i int, dir string, addresses []string) *exec.Cmd) {
	hosts := world.Loopback(3, 0)
	if s.namespaces {
		net, err := world.Namespaces(3, 0)
		s.cleanup(func() { _ = net.Close() })
		if err == nil {
			hosts, s.net = net, net
		} else {
			progress("Members will not be cut off from each other, which needs root: %v", err)
		}
	}
	var addresses []string
	for _, h := range hosts.Members {
		addresses, s.at = append(addresses, h.Address), append(s.at, h.Address+port)
	}
	for i, h := range hosts.Members {
		dir := s.folder()
		m := &member{host: h, command: func() *exec.Cmd { return command(i, dir, addresses) }}
		check(m.Launch())
		s.cleanup(func() { _ = m.Kill() })
		s.hosts = append(s.hosts, m)
	}
}

// member is one process of a cluster.
type member struct {
	*world.Process
	host    *world.Host
	command func() *exec.Cmd
}

func (m *member) Crash() error { return m.Kill() }

// Launch starts the member, or restarts it with its old data.
func (m *member) Launch(...string) (err error) {
	m.Process, err = world.Launch(m.host, m.command())
	return err
}

func startFencelock(ctx context.Context, s *site) {
	s.cluster(":2379", func(i int, dir string, addresses []string) *exec.Cmd {
		return exec.Command(must(os.Executable()), append([]string{"member", dir, addresses[i]}, addresses...)...)
	})
	s.await(ctx)
}

// runMember runs one fencelock member until ctx ends.
func runMember(ctx context.Context, dir, address string, all []string) {
	cfg := cluster.Config{Name: address, DataDir: dir, ListenClient: []string{address + ":2379"}, ListenPeer: []string{address + ":2380"},
		InitialCluster: map[string][]string{}}
	for _, other := range all {
		cfg.InitialCluster[other] = []string{other + ":2380"}
	}
	must(cluster.Start(ctx, cfg))
	<-ctx.Done()
}

// fencelock returns a dialer for fencelock's own client, whose updates are fenced. It
// releases locks with Release or with Unlock, and uses its own TTL.
func fencelock(release bool, user string) dialer {
	return func(_ context.Context, at []string, _ time.Duration) (caller, error) {
		c := must(client.New(client.Config{Endpoints: at, Username: user, Password: user}))
		lock := func(ctx context.Context, name string) (traffic.Lock, error) {
			l, err := c.Lock(ctx, name)
			if err != nil {
				return traffic.Lock{}, err
			}
			if release {
				return traffic.Lock{Unlock: func(context.Context) error { l.Release(); return nil }}, nil
			}
			return traffic.Lock{Unlock: l.Unlock}, nil
		}
		return caller{lock, func() { c.Close() }, func(ctx context.Context, name string) error {
			return c.Update(ctx, name, func(_ context.Context, tx *client.Tx) error {
				if _, err := tx.Get("k"); err != nil {
					return err
				}
				return tx.Put("k", value())
			})
		}}, nil
	}
}

// startEtcd starts the etcd that is installed on this machine.
func startEtcd(ctx context.Context, s *site) {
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

// await waits until the members of fencelock or etcd have a leader.
func (s *site) await(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	c := dialEtcd(s.at, "")
	defer c.Close()
	check(world.Until(ctx, func() error { _, err := c.Get(ctx, "ready"); return err }), "no leader")
}

// dialEtcd returns a plain etcd client, which is logged in if there is a user.
func dialEtcd(at []string, user string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: at, Username: user, Password: user, Logger: zap.NewNop()}))
}

// mutex uses the lock recipe of etcd's client. If compareOwner is set, reads and writes of
// records are conditional on IsOwner. Reads must be, or the checks would take what a former
// holder reads for the final state of a list that was removed on purpose.
func mutex(compareOwner bool) dialer {
	return func(_ context.Context, at []string, ttl time.Duration) (caller, error) {
		c := dialEtcd(at, "")
		session, err := concurrency.NewSession(c, concurrency.WithTTL(int(ttl.Seconds())))
		if err != nil {
			c.Close()
			return caller{}, err
		}
		lock := func(ctx context.Context, name string) (traffic.Lock, error) {
			l := concurrency.NewMutex(session, prefix+name)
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
			return traffic.Lock{Unlock: l.Unlock, Record: etcdRecord(c, prefix+"record/"+name, compare...)}, err
		}
		return caller{lock: lock, close: func() { session.Close(); c.Close() }}, nil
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

// startZooKeeper starts ZooKeeper, which syncs its logs by default, and uses it for some
// seconds, so that Java compiles the code that is used most.
func startZooKeeper(ctx context.Context, s *site) {
	const jar = "/usr/share/java/zookeeper.jar"
	_, err := os.Stat(jar)
	check(err, "apt-get install zookeeper")
	s.cluster(":2181", func(i int, dir string, addresses []string) *exec.Cmd {
		config := "tickTime=1000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n" +
			fmt.Sprintf("dataDir=%s\nclientPortAddress=%s\nclientPort=2181\n", dir, addresses[i])
		for j, address := range addresses {
			config += fmt.Sprintf("server.%d=%s:2888:3888\n", j+1, address)
		}
		path := filepath.Join(dir, "zoo.cfg")
		check(os.WriteFile(path, []byte(config), 0o600))
		check(os.WriteFile(filepath.Join(dir, "myid"), []byte(fmt.Sprint(i+1)), 0o600))
		return exec.Command("java", "-cp", jar, "org.apache.zookeeper.server.quorum.QuorumPeerMain", path)
	})
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	check(world.Until(ctx, func() error {
		pool, err := workload{name: "warm up", workers: 64, clients: 1, locks: 64}.connect(ctx, service{"ZooKeeper", zooKeeper, s.at})
		defer pool.close()
		if err == nil {
			_, _, err = pool.turn(ctx, 4*time.Second)
		}
		return err
	}), "ZooKeeper")
}

func dialZooKeeper(at []string, ttl time.Duration) *zk.Conn {
	c, _, err := zk.Connect(at, ttl, zk.WithLogger(log.New(io.Discard, "", 0)))
	check(err)
	return c
}

// zooKeeper uses Curator's recipe, as implemented by ZooKeeper's Go client.
func zooKeeper(_ context.Context, at []string, ttl time.Duration) (caller, error) {
	c, open := dialZooKeeper(at, ttl), zk.WorldACL(zk.PermAll)
	lock := func(_ context.Context, name string) (traffic.Lock, error) {
		l, path := zk.NewLock(c, "/"+prefix+name, open), "/value-"+strings.ReplaceAll(name, "/", "-")
		return traffic.Lock{Unlock: func(context.Context) error { return l.Unlock() }, Record: traffic.Record{
			Load: func(context.Context) ([]byte, error) {
				text, _, err := c.Get(path)
				if errors.Is(err, zk.ErrNoNode) {
					_, err = c.Create(path, nil, 0, open)
				}
				return text, err
			},
			Save: func(_ context.Context, text []byte) error { _, err := c.Set(path, text, -1); return err },
		}}, l.Lock()
	}
	return caller{lock: lock, close: c.Close}, nil
}

// removeNodes removes the nodes that locks leave in ZooKeeper. It must be called after
// all locks were released.
func removeNodes(at []string) {
	c := dialZooKeeper(at, defaultTTL)
	defer c.Close()
	var remove func(path string)
	remove = func(path string) {
		children, _, _ := c.Children(path)
		for _, child := range children {
			remove(path + "/" + child)
		}
		_ = c.Delete(path, -1)
	}
	remove("/" + strings.TrimSuffix(prefix, "/"))
}

func startRedis(_ context.Context, s *site) {
	server := must(servers.RunRedis())
	s.serve(server, server.Addr())
}

// pair is a Redis and its replica, treated as one host. When it crashes, the replica is
// promoted, without the last second of writes.
type pair struct {
	*servers.Server // the primary
	replica         *servers.Server
	proxy           *netfault.Proxy // leads to the primary
}

func startPair(ctx context.Context, s *site) {
	var replica site
	startRedis(ctx, s)
	startRedis(ctx, &replica)
	s.cleanup(replica.stop)
	p := &pair{s.hosts[0].(*servers.Server), replica.hosts[0].(*servers.Server), must(netfault.Listen("127.0.0.1:0", s.at[0]))}
	s.cleanup(func() { p.proxy.Close() })
	check(replicate(p.replica, p.Addr()))
	s.at, s.hosts = []string{p.proxy.Addr()}, []host{p}
}

// replicate makes a server the replica of an address, or of "NO:ONE".
func replicate(server *servers.Server, of string) error {
	c := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer c.Close()
	host, port, _ := strings.Cut(of, ":")
	return c.Do(context.Background(), "REPLICAOF", host, port).Err()
}

func (p *pair) Crash() error {
	check(replicate(p.replica, "NO:ONE"))
	time.Sleep(time.Second) // the replica does not receive this second
	check(errors.Join(p.Server.Crash(), p.proxy.Close()))
	p.Server, p.replica = p.replica, p.Server
	p.proxy = must(netfault.Listen(p.proxy.Addr(), p.Addr()))
	return nil
}

func (p *pair) Launch(...string) error {
	return errors.Join(p.replica.Launch(), replicate(p.replica, p.Addr()))
}

// redsyncOn locks with redsync on one Redis, and extends the locks that it holds. Waiters
// poll every 50 to 250 ms, which is redsync's default, but never give up.
func redsyncOn(ctx context.Context, at []string, ttl time.Duration) (caller, error) {
	settings, err := redis.ParseURL(at[0])
	if err != nil {
		settings = &redis.Options{Addr: at[0]}
	}
	settings.PoolSize = 64
	c := redis.NewClient(settings)
	if err := c.Ping(ctx).Err(); err != nil { // redsync would not say why it fails
		return caller{}, errors.Join(err, c.Close())
	}
	locks := redsync.New(goredis.NewPool(c))
	lock := func(ctx context.Context, name string) (traffic.Lock, error) {
		l := locks.NewMutex(prefix+name, redsync.WithTries(math.MaxInt), redsync.WithExpiry(ttl))
		if err := l.LockContext(ctx); err != nil {
			return traffic.Lock{}, err
		}
		held, unlocked := context.WithCancel(context.Background())
		go func() {
			for sleep(held, ttl/3); held.Err() == nil; sleep(held, ttl/3) {
				_, _ = l.ExtendContext(held) // if this fails, the holder does not notice
			}
		}()
		unlock := func(ctx context.Context) error {
			unlocked()
			_, err := l.UnlockContext(ctx)
			return err
		}
		return traffic.Lock{Unlock: unlock, Record: traffic.Record{
			Load: func(ctx context.Context) ([]byte, error) { return c.GetRange(ctx, name, 0, -1).Bytes() }, // GET fails if there is none
			Save: func(ctx context.Context, text []byte) error { return c.Set(ctx, name, text, 0).Err() },
		}}, nil
	}
	return caller{lock: lock, close: func() { c.Close() }}, nil
}

func startPostgres(ctx context.Context, s *site) {
	server := must(servers.RunPostgres())
	s.serve(server, server.DSN("postgres"))
	db := must(sql.Open("pgx", s.at[0]))
	defer db.Close()
	must(db.ExecContext(ctx, "CREATE TABLE record (name text PRIMARY KEY, document text)"))
}

// advisory uses PostgreSQL's advisory locks. Each client has its own session, which also
// reads and writes the records.
func advisory(ctx context.Context, at []string, _ time.Duration) (caller, error) {
	db := must(sql.Open("pgx", at[0]))
	session, err := db.Conn(ctx)
	if err != nil {
		db.Close()
		return caller{}, err
	}
	execute := func(ctx context.Context, statement string, args ...any) error {
		_, err := session.ExecContext(ctx, statement, args...)
		return err
	}
	lock := func(ctx context.Context, name string) (traffic.Lock, error) {
		const hash = "(hashtextextended($1, 0))"
		unlock := func(ctx context.Context) error { return execute(ctx, "SELECT pg_advisory_unlock"+hash, prefix+name) }
		return traffic.Lock{Unlock: unlock, Record: traffic.Record{
			Load: func(ctx context.Context) (text []byte, err error) {
				err = session.QueryRowContext(ctx, "SELECT (SELECT document FROM record WHERE name = $1)", name).Scan(&text)
				return text, err
			},
			Save: func(ctx context.Context, text []byte) error {
				err := execute(ctx, "INSERT INTO record VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET document = $2", name, string(text))
				if err != nil {
					err = fmt.Errorf("%w: %w", fencing.ErrUncertain, err)
				}
				return err
			},
		}}, execute(ctx, "SELECT pg_advisory_lock"+hash, prefix+name)
	}
	return caller{lock: lock, close: func() { session.Close(); db.Close() }}, nil
}
