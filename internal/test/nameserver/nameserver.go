// Package nameserver runs a name server on loopback, which a test can make fail or hang.
package nameserver

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Mode is how a Server treats queries.
type Mode int

// These are the modes. A Server starts in the first.
const (
	Answer Mode = iota
	Fail        // it answers SERVFAIL
	Hang        // it holds queries until the mode changes
)

// Server answers queries for the IPv4 addresses that it has been given.
type Server struct {
	conn net.PacketConn

	mu    sync.Mutex
	mode  Mode
	hosts map[string][]string
	held  []query
}

type query struct {
	message dnsmessage.Message
	from    net.Addr
}

// current is the Server that gets the process's queries, or nil for the system's name servers.
var current atomic.Pointer[Server]

// Every dial reads net.DefaultResolver, also in goroutines that outlive their test. So it can only be set before the first test.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		if s := current.Load(); s != nil {
			network, address = "udp", s.conn.LocalAddr().String()
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}
}

// Start makes a new Server the resolver of the whole process until the test ends. So the test must not be parallel.
func Start(t *testing.T) *Server {
	conn := require.Must(new(net.ListenConfig).ListenPacket(t.Context(), "udp", "127.0.0.1:0"))(t)
	s := &Server{conn: conn, hosts: map[string][]string{}}
	var serving sync.WaitGroup
	serving.Go(s.serve)

	current.Store(s)
	t.Cleanup(func() {
		s.SetMode(Fail) // ends the lookups that hang
		current.Store(nil)
		_ = conn.Close()
		serving.Wait()
	})
	return s
}

// Set replaces the addresses of a name. Without any, the name does not exist.
func (s *Server) Set(name string, addresses ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts[name] = addresses
}

// SetMode changes how queries are treated, including those that have been held.
func (s *Server) SetMode(mode Mode) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mode = mode
	s.answerHeld()
}

func (s *Server) serve() {
	packet := make([]byte, 1500)
	for {
		n, from, err := s.conn.ReadFrom(packet)
		if err != nil {
			return
		}

		q := query{from: from}
		if q.message.Unpack(packet[:n]) == nil && len(q.message.Questions) == 1 {
			s.mu.Lock()
			s.held = append(s.held, q)
			s.answerHeld()
			s.mu.Unlock()
		}
	}
}

func (s *Server) answerHeld() {
	if s.mode == Hang {
		return
	}
	for _, q := range s.held {
		response := s.respond(q.message)
		if packet, err := response.Pack(); err == nil {
			_, _ = s.conn.WriteTo(packet, q.from) // the resolver asks again if this is lost
		}
	}
	s.held = nil
}

func (s *Server) respond(request dnsmessage.Message) dnsmessage.Message {
	question := request.Questions[0]
	name := strings.TrimSuffix(question.Name.String(), ".")
	response := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: request.ID, Response: true, Authoritative: true},
		Questions: request.Questions,
	}

	switch {
	case s.mode == Fail:
		response.RCode = dnsmessage.RCodeServerFailure
	case len(s.hosts[name]) == 0:
		response.RCode = dnsmessage.RCodeNameError
	case question.Type == dnsmessage.TypeA:
		for _, address := range s.hosts[name] {
			response.Answers = append(response.Answers, dnsmessage.Resource{
				Header: dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET},
				Body:   &dnsmessage.AResource{A: netip.MustParseAddr(address).As4()},
			})
		}
	}
	return response
}
