package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

const zooKeeperJar = "/usr/share/java/zookeeper.jar"

// zooKeeperClassPath adds the parts of Netty that TLS needs, and that the manifest of Debian's jar leaves out.
const zooKeeperClassPath = zooKeeperJar + ":/usr/share/java/netty-codec.jar:/usr/share/java/netty-resolver.jar" +
	":/usr/share/java/netty-transport-native-unix-common.jar:/usr/share/java/jctools-core.jar"

// zooKeeperService returns ZooKeeper with a warm-up, so that the JVM compiles its hot paths before the measurement.
func zooKeeperService() service {
	return service{
		name:        "ZooKeeper",
		start:       startZooKeeper,
		dial:        dialer(connectZooKeeper).dial,
		warmUpSteps: 150_000, // after 15,000, a single caller gets less than half of the final rate
		oneUser:     true,    // nodes inherit no rights, so each claim would otherwise have to list all users
	}
}

// startZooKeeper starts ZooKeeper, which syncs its logs by default. The JVM touches its whole heap at startup; touchHeap says why.
func startZooKeeper(ctx context.Context, s *deployment) {
	_, err := os.Stat(zooKeeperJar)
	check(err, "apt-get install zookeeper")

	s.startCluster(":2181", func(i int, dir string, addresses []string) *exec.Cmd {
		config := "tickTime=1000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n" +
			fmt.Sprintf("dataDir=%s\n", dir) + s.zooKeeperPorts(addresses[i])
		for j, address := range addresses {
			config += fmt.Sprintf("server.%d=%s:2888:3888\n", j+1, address)
		}

		path := filepath.Join(dir, "zoo.cfg")
		check(os.WriteFile(path, []byte(config), 0o600))
		check(os.WriteFile(filepath.Join(dir, "myid"), []byte(fmt.Sprint(i+1)), 0o600))
		return exec.Command("java", "-Xms256m", "-XX:+AlwaysPreTouch", "-cp", zooKeeperClassPath,
			"org.apache.zookeeper.server.quorum.QuorumPeerMain", path)
	})

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, endpoint := range s.endpoints {
		check(world.Until(ctx, func() error {
			c := dialZooKeeper(target{endpoints: []string{endpoint}, ttl: defaultTTL, login: s.root})
			defer c.Close()
			_, _, err := c.Exists("/")
			return err
		}), "ZooKeeper")
	}

	if s.security != noSecurity {
		s.restrictZooKeeper()
	}
}

// zooKeeperPorts returns a server's settings for its client port and, if it is secured, for TLS on all ports.
// A client's certificate is then its identity.
func (s *deployment) zooKeeperPorts(address string) string {
	if s.security == noSecurity {
		return "clientPortAddress=" + address + "\nclientPort=2181\n"
	}

	keyStore := func(name string) string { // ZooKeeper wants the key and the certificate in one file
		path := filepath.Join(s.tlsDir, name)
		both := append(must(os.ReadFile(path+".key")), must(os.ReadFile(path+".pem"))...)
		check(os.WriteFile(path+"-store.pem", both, 0o600))
		return path + "-store.pem"
	}
	return strings.Join([]string{
		"secureClientPortAddress=" + address,
		"secureClientPort=2181",
		"serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
		"ssl.keyStore.location=" + keyStore(address),
		"ssl.trustStore.location=" + filepath.Join(s.tlsDir, "ca.pem"),
		"sslQuorum=true",
		"ssl.quorum.keyStore.location=" + keyStore(address+"-peer"),
		"ssl.quorum.trustStore.location=" + filepath.Join(s.tlsDir, "peer-ca.pem"),
	}, "\n") + "\n"
}

// restrictZooKeeper gives the first user its prefixes, and lets nobody create nodes beside them.
func (s *deployment) restrictZooKeeper() {
	user := s.login(userName(0))
	c := dialZooKeeper(target{endpoints: s.endpoints, ttl: defaultTTL, login: user})
	defer c.Close()

	for _, prefix := range userPrefixes {
		must(c.Create("/"+strings.TrimSuffix(prefix, "/"), nil, 0, zooKeeperACL(user)))
	}
	must(c.SetACL("/", zk.WorldACL(zk.PermRead), -1))
}

// zooKeeperACL returns the rights to a client's new nodes. If it has a login, nobody else has any.
func zooKeeperACL(l login) []zk.ACL {
	if l == (login{}) {
		return zk.WorldACL(zk.PermAll)
	}
	return zk.AuthACL(zk.PermAll)
}

// zooKeeperLeader returns the index of the server that leads, once all others follow it.
func (s *deployment) zooKeeperLeader(ctx context.Context) (index int) {
	check(world.Until(ctx, func() error {
		index = -1
		for i, endpoint := range s.endpoints {
			switch status, err := s.zooKeeperStatus(endpoint); {
			case err != nil:
				return err
			case strings.Contains(status, "Mode: leader"):
				index = i
			case !strings.Contains(status, "Mode: follower"):
				return fmt.Errorf("%s does not serve", endpoint)
			}
		}

		if index < 0 {
			return errors.New("no server leads")
		}
		return nil
	}), "ZooKeeper")
	return index
}

// zooKeeperStatus returns a server's answer to the command srvr.
func (s *deployment) zooKeeperStatus(endpoint string) (string, error) {
	dial := s.root.dialer()
	c, err := dial("tcp", endpoint, time.Second)
	if err != nil {
		return "", err
	}
	defer c.Close()

	_ = c.SetDeadline(time.Now().Add(time.Second))
	if _, err := io.WriteString(c, "srvr"); err != nil {
		return "", err
	}
	status, err := io.ReadAll(c)
	return string(status), err
}

func dialZooKeeper(to target) *zk.Conn {
	silent := zk.WithLogger(log.New(io.Discard, "", 0))
	c, _, err := zk.Connect(to.endpoints, to.ttl, zk.WithDialer(to.login.dialer()), silent)
	check(err)
	return c
}

// connectZooKeeper uses Curator's recipe, as implemented by ZooKeeper's Go client.
func connectZooKeeper(_ context.Context, to target) (conn, error) {
	c := dialZooKeeper(to)
	acl := zooKeeperACL(to.login)

	lock := func(_ context.Context, name string) (traffic.Lock, error) {
		l := zk.NewLock(c, "/"+name, acl)
		path := "/" + recordName(name)
		return traffic.Lock{Unlock: func(context.Context) error { return l.Unlock() }, Record: traffic.Record{
			Load: func(context.Context) ([]byte, error) {
				text, _, err := c.Get(path)
				if errors.Is(err, zk.ErrNoNode) {
					_, err = c.Create(path, nil, 0, acl)
				}
				return text, err
			},
			Save: func(_ context.Context, text []byte) error { _, err := c.Set(path, text, -1); return err },
		}}, l.Lock()
	}
	return conn{lock: lock, close: c.Close}, nil
}

// dialIdleZooKeeper connects a client that takes one lock, and remembers the session that holds it. ZooKeeper's client has no
// deadline, and learns of an expiry only when it reconnects, so its lock counts as lost while it is disconnected.
func dialIdleZooKeeper(_ context.Context, to target) serviceClient {
	c := dialZooKeeper(to)
	var holder int64 // the ID of the session that took the lock
	s := session{
		lock: func(_ context.Context, name string) (heldLock, error) {
			l := zk.NewLock(c, "/"+name, zooKeeperACL(to.login))
			err := l.Lock()
			holder = c.SessionID()
			return connLock{traffic.Lock{Unlock: func(context.Context) error { return l.Unlock() }}}, err
		},
		lost: func() bool { return c.State() != zk.StateHasSession || c.SessionID() != holder },
	}
	return serviceClient{open: func(context.Context) (session, error) { return s, nil }, close: c.Close}
}

// connectZooKeeperForOneLock closes the connection if a wait for the lock is canceled. The Go client's Lock takes no context,
// so this is the only way to end the wait.
func connectZooKeeperForOneLock(ctx context.Context, to target) (conn, error) {
	c, err := connectZooKeeper(ctx, to)
	lock := func(ctx context.Context, name string) (traffic.Lock, error) {
		stop := context.AfterFunc(ctx, c.close)
		l, err := c.lock(ctx, name)
		if !stop() {
			return l, ctx.Err()
		}
		return l, err
	}
	return conn{lock: lock, close: c.close}, err
}

// removeNodes removes the nodes that the locks of one run leave in ZooKeeper. It must be
// called after all locks were released.
func removeNodes(endpoints []string, run string) {
	c := dialZooKeeper(target{endpoints: endpoints, ttl: defaultTTL})
	defer c.Close()
	defer time.AfterFunc(5*time.Second, c.Close).Stop() // requests have no deadline

	var remove func(path string) error
	remove = func(path string) error {
		children, _, _ := c.Children(path)
		for _, child := range children {
			_ = remove(path + "/" + child) // if this fails, so does the removal of path
		}
		return c.Delete(path, -1)
	}

	if err := remove("/" + run); err != nil {
		progress("\nZooKeeper may still have the node /%s, which you can delete: %v", run, err)
	}
}
