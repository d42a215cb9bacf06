package main

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/internal/test/link"
	"github.com/fencelock/fencelock/internal/test/servers"
)

// rig is everything that the tests of a client need.
type rig struct {
	dir     string // holds the binary and certificates
	binary  string
	cluster *cluster // three members without users, which all tests share
	control *httptest.Server

	postgres  *servers.Server
	pgbouncer *servers.Server
	mysql     *servers.Server // MariaDB, unless TEST_SERVER=mysql
	redis     *servers.Server

	// What the control API has created.
	mu       sync.Mutex
	lastID   int
	proxies  map[string]*proxy
	clusters map[string]*cluster
}

// firstDatabase is the database that the rig's environment variables point to.
const firstDatabase = "test"

// startRig builds fencelock and starts all servers. The working directory must be inside the module.
func startRig() (*rig, error) {
	dir, err := os.MkdirTemp("", "fencelock-clients-")
	if err != nil {
		return nil, err
	}
	r := &rig{dir: dir, binary: filepath.Join(dir, "fencelock"), proxies: map[string]*proxy{}, clusters: map[string]*cluster{}}
	r.control = httptest.NewServer(r.controlAPI())

	var group errgroup.Group
	group.Go(func() (err error) {
		if err := link.Fencelock(r.binary); err != nil {
			return err
		}
		r.cluster, err = r.startCluster(clusterConfig{Members: 3})
		return err
	})
	group.Go(func() (err error) {
		if r.postgres, err = servers.RunPostgresAt(servers.Place{Args: []string{"-F"}}, firstDatabase); err != nil {
			return err
		}
		r.pgbouncer, err = servers.RunPgBouncer(r.postgres)
		return err
	})
	group.Go(func() (err error) {
		runServer := servers.RunMariaDB
		if servers.WantMySQL() {
			runServer = servers.RunMySQL
		}
		r.mysql, err = runServer(firstDatabase)
		return err
	})
	group.Go(func() (err error) {
		r.redis, err = servers.RunRedisAt(servers.Place{Args: []string{"--appendonly", "no"}})
		return err
	})

	if err := group.Wait(); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// variables returns the environment of a program in the rig, as NAME=VALUE.
func (r *rig) variables() []string {
	return []string{
		"FENCELOCK_HTTP=" + strings.Join(r.cluster.HTTP, ","),
		"FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(r.cluster.Endpoints, ","),
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=60s",
		"FENCELOCK_BIN=" + r.binary,
		"TEST_POSTGRESQL=" + postgresURL(r.postgres, firstDatabase),
		"TEST_PGBOUNCER=" + postgresURL(r.pgbouncer, firstDatabase),
		"TEST_MYSQL=" + r.mysqlURL(firstDatabase),
		"TEST_REDIS=" + r.redis.DSN("0"),
		"TEST_RIG=" + r.control.URL,
	}
}

// postgresURL returns a URL without parameters, which every driver accepts.
func postgresURL(server *servers.Server, database string) string {
	return fmt.Sprintf("postgresql://postgres@%s/%s", server.Addr(), database)
}

func (r *rig) mysqlURL(database string) string {
	return fmt.Sprintf("mysql://root@%s/%s", r.mysql.Addr(), database)
}

// close stops everything, and removes its files.
func (r *rig) close() {
	r.control.Close()
	for _, p := range r.proxies {
		p.close()
	}
	for _, c := range r.clusters {
		c.close()
	}

	if r.cluster != nil {
		r.cluster.close()
	}
	for _, server := range []*servers.Server{r.pgbouncer, r.postgres, r.mysql, r.redis} {
		if server != nil {
			server.Remove()
		}
	}

	_ = os.RemoveAll(r.dir)
}
