//go:build linux

// Package world provides a run's environment: three members, each with its own host, disk
// and proxy, client processes, PostgreSQL and Redis. It can inject and undo faults in
// each of them, but does not decide which or when.
//
// As root, each member and each client has its own network namespace, with a cable to a
// router, which is a namespace as well. Another cable leads to the namespace of the run
// itself, "outside": the proxies listen there, and the run reaches the members from
// there. The members' data is on separate file systems, in images.
//
//	c1 ─┐               ┌─ m1 ─ disk
//	c2 ─┤               ├─ m2 ─ disk
//	…   ├─── router ────┼─ m3 ─ disk
//	c5 ─┘               └─ outside: proxies, PostgreSQL, Redis
//
// The idle holders share the clients' hosts.
//
// Clients reach PostgreSQL and Redis through Unix sockets, which no network fault
// affects: a client that is cut off from its lock can still reach its data.
//
// Without root, everything uses loopback addresses and plain directories. [World.Has]
// reports which faults are not possible there.
//
// # Nothing is left behind
//
// Close ends every process and removes every namespace, mount and directory except
// Options.Folder. If the run dies first, the kernel ends its processes
// (PR_SET_PDEATHSIG), and the next run removes everything named after its process ID.
package world

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/faults/chaos/clock"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/internal/tools"
)

// Options configures a world.
type Options struct {
	Folder  string         // the directory for the histories and the clients' files
	Clients int            // number of client processes at a time
	Binary  string         // the program that members run
	Self    string         // the program that runs client processes (with the argument "client"), the load generator and Go's worker
	Traffic traffic.Config // the clients' settings; Client, History, Endpoints, APIs, TLS, Postgres, Redis, S3 and Folder are filled in
	Clocks  clock.Clocks   // the members' and clients' clocks; Binary and Self must be built to use them
	Secure  bool           // use TLS on every port, and users who log in with certificates
	Idle    []string       // the languages that have idle holders, see Languages
}

// World is a cluster with its clients, the proxies in between, and the resources.
type World struct {
	Hosts           *Hosts
	Members         []*Member
	Clients         []*Client     // not started by New
	Reader          *Client       // "c0", which runs outside, and only during Final and ReadBack
	Idle            []*IdleHolder // not started by New
	Postgres, Redis *Resource
	Clocks          clock.Clocks     // Options.Clocks
	Etcd            *clientv3.Client // connected to the members directly, from outside

	options Options
	has     map[string]bool
	folder  string         // the directory for disks and sockets
	tlsDir  string         // empty unless Options.Secure is set
	s3      string         // the socket of the object store
	reading sync.Mutex     // held while Reader runs
	undo    []func() error // cleanup functions, in order of registration
}

const size = 3 // members

// New creates a world whose members are ready. ctx applies only to its creation.
func New(ctx context.Context, o Options) (*World, error) {
	w := &World{Clocks: o.Clocks, options: o, has: map[string]bool{}}
	for _, step := range []struct {
		name string
		do   func(context.Context) error
	}{
		{"folders", w.openFolders},
		{"hosts", w.openHosts},
		{"PostgreSQL and Redis", w.openResources},
		{"object store", w.openS3},
		{"members", w.openMembers},
		{"idle holders", w.openIdleHolders},
	} {
		fmt.Println("world:", step.name)
		if err := errors.Join(ctx.Err(), step.do(ctx)); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", step.name, err), w.Close())
		}
	}

	for i, h := range w.Hosts.Clients {
		w.Clients = append(w.Clients, w.client(fmt.Sprintf("c%d", i+1), clientUsers[i%len(clientUsers)], h))
	}
	w.Reader = w.client("c0", User, &Host{})
	return w, nil
}

func (w *World) Close() error {
	var errs []error
	for _, undo := range slices.Backward(w.undo) {
		errs = append(errs, undo())
	}
	return errors.Join(errs...)
}

func (w *World) onClose(undo func() error) { w.undo = append(w.undo, undo) }

// Has reports whether this machine supports a requirement: "namespaces", "loop" (images as
// disks), "strace", or "clock" (there are Clocks).
func (w *World) Has(need string) bool { return w.has[need] }

// Scratch returns a directory that Close removes.
func (w *World) Scratch() string { return filepath.Join(w.folder, "scratch") }

func (w *World) openFolders(context.Context) (err error) {
	removeOrphans()
	if w.folder, err = newFolder(); err != nil {
		return err
	}
	w.onClose(func() error { return removeFolder(w.folder) })
	for _, name := range []string{"scratch", "sockets", "sockets/postgres", "sockets/redis"} {
		if err := os.Mkdir(filepath.Join(w.folder, name), 0o755); err != nil {
			return err
		}
	}

	w.has["clock"] = w.Clocks != ""
	w.has["strace"] = traceable() == nil
	if os.Geteuid() == 0 {
		probe, err := NewDisk(w.folder, "probe", true)
		if err = errors.Join(err, probe.unmount(), os.Remove(probe.image)); err != nil {
			fmt.Println("world: using plain directories as disks:", err)
		}
		w.has["loop"] = err == nil
	}
	return nil
}

// traceable checks that strace is installed and may attach to processes it did not start.
func traceable() error {
	traced, err := Launch(&Host{}, exec.Command("sleep", "60"))
	if err != nil {
		return err
	}
	undo, err := traced.Trace()
	if err == nil {
		err = undo()
	}
	return errors.Join(err, traced.Kill())
}

func (w *World) openHosts(context.Context) (err error) {
	if os.Geteuid() != 0 {
		w.Hosts = Loopback(size, w.options.Clients)
	} else {
		w.Hosts, err = Namespaces(size, w.options.Clients)
		w.onClose(w.Hosts.Close)
		w.has["namespaces"] = true
	}
	return err
}

// Resource is PostgreSQL or Redis. It is durable unless Launch is given other arguments.
type Resource struct {
	*servers.Server
	Name    string // "postgres", "redis"
	Disk    *Disk
	Address string // the URL or path that client processes connect to
}

func (r *Resource) String() string { return r.Name }

// openResources starts a PostgreSQL that uses little disk and no shared memory, which a
// kill would leak, and a Redis that replies only after its log is on disk.
func (w *World) openResources(ctx context.Context) error {
	const database = "chaos"
	open := func(name, database string, run func(servers.Place) (*servers.Server, error), args ...string) (*Resource, error) {
		disk, err := NewDisk(w.folder, name, w.Has("loop"))
		if err != nil {
			return nil, err
		}
		s, err := run(servers.Place{Folder: disk.Dir(), Sockets: filepath.Join(w.folder, "sockets", name), Args: args})
		if err != nil {
			return nil, err
		}
		return &Resource{s, name, disk, s.Socket(database)}, disk.sync() // initdb did not sync
	}

	var postgresErr, redisErr error
	var running sync.WaitGroup
	running.Go(func() {
		run := func(p servers.Place) (*servers.Server, error) { return servers.RunPostgresAt(p, database) }
		w.Postgres, postgresErr = open("postgres", database, run, "-c", "max_wal_size=128MB", "-c", "dynamic_shared_memory_type=mmap")
	})
	running.Go(func() { w.Redis, redisErr = open("redis", "", servers.RunRedisAt) })
	running.Wait()

	for _, r := range []*Resource{w.Postgres, w.Redis} {
		if r != nil {
			w.onClose(func() error { r.Remove(); return nil })
		}
	}
	if err := errors.Join(postgresErr, redisErr); err != nil {
		return err
	}
	return traffic.CreateTables(ctx, w.Postgres.Address)
}

// openS3 starts an object store if there is traffic for one. It is not a target by
// default, because building it takes minutes the first time.
func (w *World) openS3(ctx context.Context) error {
	if !slices.Contains(w.options.Traffic.Targets, "s3") {
		return nil
	}

	versitygw := tools.Program{Package: "github.com/versity/versitygw/cmd/versitygw", Module: "github.com/versity/versitygw@v1.8.0"}
	program, err := versitygw.Build()
	if err != nil {
		return err
	}
	data := filepath.Join(w.folder, "s3")
	if err := os.MkdirAll(filepath.Join(data, traffic.S3Bucket), 0o700); err != nil {
		return err
	}

	w.s3 = filepath.Join(w.folder, "sockets", "s3")
	cmd := exec.Command(program, "--quiet", "--keep-alive", "--port", w.s3, "posix", data)
	cmd.Env = append(os.Environ(), "ROOT_ACCESS_KEY="+traffic.S3User, "ROOT_SECRET_KEY="+traffic.S3Password)
	server, err := Launch(&Host{}, cmd)
	if err != nil {
		return err
	}
	w.onClose(server.Kill)

	return Until(ctx, func() error {
		if !server.Running() {
			return Permanent{errors.New("versitygw exited: " + server.Text())}
		}
		conn, err := net.Dial("unix", w.s3)
		if err == nil {
			err = conn.Close()
		}
		return err
	})
}

// openMembers starts the members, each with proxies in front.
func (w *World) openMembers(ctx context.Context) error {
	if err := w.createCertificates(); err != nil {
		return err
	}

	var endpoints []string
	for i := range w.Hosts.Members {
		name := fmt.Sprintf("m%d", i+1)
		disk, err := NewDisk(w.folder, name, w.Has("loop"))
		if err != nil {
			return err
		}
		m := w.Hosts.newMember(i, disk, w.options.Binary, w.tlsDir)
		m.env = w.Clocks.Env(name)

		if m.Link, err = netfault.Listen(w.Hosts.Outside+":0", m.Endpoint); err != nil {
			return err
		}
		w.onClose(m.Link.Close)
		if m.HTTPLink, err = netfault.Listen(w.Hosts.Outside+":0", m.HTTP); err != nil {
			return err
		}
		w.onClose(m.HTTPLink.Close)

		w.onClose(m.Kill)
		w.Members = append(w.Members, m)
		endpoints = append(endpoints, m.Endpoint)
		if err := m.Launch(); err != nil {
			return err
		}
	}

	var err error
	if w.Etcd, err = w.Dial(endpoints...); err != nil {
		return err
	}
	w.onClose(w.Etcd.Close)

	if err := w.Settle(ctx); err != nil {
		return err
	}
	return w.EnableUsers(ctx)
}

// client creates a client that Close kills.
func (w *World) client(name, user string, host *Host) *Client {
	cfg := w.options.Traffic
	for _, m := range w.Members {
		cfg.Endpoints = append(slices.Clip(cfg.Endpoints), m.Link.Addr())
	}
	cfg.APIs = w.apis()
	cfg.TLS = w.TLSFiles(user)
	cfg.Postgres, cfg.Redis, cfg.S3 = w.Postgres.Address, w.Redis.Address, w.s3
	cfg.Folder = filepath.Join(w.options.Folder, "files")

	c := NewClient(name, []string{w.options.Self, "client"}, w.options.Folder, cfg)
	c.Host = host
	c.env = w.Clocks.Env(name)
	w.onClose(c.Kill)
	return c
}

// apis returns the URLs of the proxies in front of the members' HTTP API.
func (w *World) apis() (urls []string) {
	scheme := "http://"
	if w.options.Secure {
		scheme = "https://"
	}
	for _, m := range w.Members {
		urls = append(urls, scheme+m.HTTPLink.Addr())
	}
	return urls
}
