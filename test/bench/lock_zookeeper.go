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

	"github.com/fencelock/fencelock/test/chaos/traffic"
	"github.com/fencelock/fencelock/test/chaos/world"
)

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
