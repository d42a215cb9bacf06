package main

import (
	"os"
	"os/exec"
	"slices"

	"github.com/fencelock/fencelock/test/chaos/world"
	"github.com/fencelock/fencelock/test/servers"
)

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
