package main

import (
	"context"
	"os"
	"os/exec"
	"slices"

	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// deployment holds the running servers of one service.
type deployment struct {
	endpoints []string // where clients connect
	servers   []server // servers that faults may hit; none if they are the user's own
	undo      []func() // cleanup functions, in order of registration

	driver  *driver            // runs the clients of the current turn, if they are in another process
	drivers map[string]*driver // all that have been started, by language and library

	security security // must be set before the servers start
	tlsDir   string   // holds the certificates, if security is set
	root     login    // has all rights in fencelock and etcd

	// These are for members of fencelock and etcd.
	metrics          []string // each member's metrics URL
	countAllocations bool     // usage scrapes the metrics, which costs the members some processor time
	suspended        bool

	namespaces bool         // each member of a cluster gets a network namespace, if possible
	net        *world.Hosts // the members' network namespaces, or nil
}

// server is one process of a service.
type server interface {
	Crash() error // kills the process with SIGKILL
	Launch(extra ...string) error
	Pause() error
	Resume() error
}

// cleanup registers a function for stop to call.
func (s *deployment) cleanup(undo func()) { s.undo = append(s.undo, undo) }

// stop ends the servers and removes their data, even if only some of them were started.
func (s *deployment) stop() {
	for _, undo := range slices.Backward(s.undo) {
		undo()
	}
}

// isEtcd reports whether the servers are members of etcd, with or without fencelock.
func (s *deployment) isEtcd() bool { return len(s.metrics) > 0 }

// suspend pauses members of fencelock or etcd while another service is measured, because idle members of fencelock would use
// a twentieth of the machine. ZooKeeper's servers keep running, since they take many seconds to recover from a pause.
func (s *deployment) suspend() {
	if s.suspended || !s.isEtcd() {
		return
	}
	s.suspended = true
	for _, one := range s.servers {
		_ = one.Pause() // if it has died, its next turn fails
	}
}

// resume undoes suspend, and waits until the members serve again.
func (s *deployment) resume(ctx context.Context) {
	if !s.suspended {
		return
	}

	s.suspended = false
	for _, one := range s.servers {
		_ = one.Resume()
	}
	s.settle(ctx)
	s.awaitReady(ctx)
}

func (s *deployment) tempDir() string {
	dir := must(os.MkdirTemp("", "fencelock-bench-"))
	s.cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// serve adds a server from package servers.
func (s *deployment) serve(one *servers.Server, endpoint string) {
	s.cleanup(one.Remove)
	s.endpoints = []string{endpoint}
	s.servers = []server{one}
}

// startCluster starts three members, each with its own directory and address. Clients use port.
func (s *deployment) startCluster(port string, command func(i int, dir string, addresses []string) *exec.Cmd) {
	hosts := world.Loopback(3, 0)
	if s.namespaces {
		net, err := world.Namespaces(3, 0)
		s.cleanup(func() { _ = net.Close() })
		if err == nil {
			hosts = net
			s.net = net
		} else {
			progress("Members will not be cut off from each other, which needs root: %v", err)
		}
	}

	var addresses []string
	for _, h := range hosts.Members {
		addresses = append(addresses, h.Address)
		s.endpoints = append(s.endpoints, h.Address+port)
	}
	if s.security != noSecurity {
		s.createCertificates(addresses)
	}

	for i, h := range hosts.Members {
		dir := s.tempDir()
		s.launch(h, func() *exec.Cmd { return command(i, dir, addresses) })
	}
}

// launch starts one server.
func (s *deployment) launch(host *world.Host, command func() *exec.Cmd) *member {
	m := &member{net: s.net, host: host, command: command}
	check(m.Launch())
	s.cleanup(func() { _ = m.Kill() })
	s.servers = append(s.servers, m)
	return m
}

// member is one process of a cluster.
type member struct {
	*world.Process
	net     *world.Hosts // nil unless the member has a network namespace
	host    *world.Host
	command func() *exec.Cmd
}

func (m *member) Crash() error { return m.Kill() }

// Launch starts the member, or restarts it with its old data.
func (m *member) Launch(...string) (err error) {
	m.Process, err = world.Launch(m.host, m.command())
	return err
}
