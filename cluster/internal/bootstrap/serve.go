package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/address"
	"github.com/fencelock/fencelock/internal/secure/connlimit"
)

// path is where a member serves its answer. It must not collide with any of etcd's paths.
const path = "/fencelock/bootstrap"

// requestTimeout limits one query: a TLS handshake, headers, and an answer of a few hundred
// bytes.
const requestTimeout = 2 * time.Second

// server serves this member's answer at the address where etcd will listen.
type server struct {
	http http.Server
	wg   sync.WaitGroup

	mu     sync.Mutex
	answer Answer
}

func serve(listen []url.URL, tls *transport.TLSInfo, answer Answer, log *zap.Logger) (*server, error) {
	s := &server{answer: answer}
	mux := http.NewServeMux()
	mux.Handle("GET "+path, s)
	// Until the peers notice that this member is restarting, they may still consider it the leader and
	// forward lease renewals here. etcd would take a 404 to mean that the lease has expired.
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "this member is starting", http.StatusServiceUnavailable)
	})
	s.http = http.Server{
		Handler:      address.OnlyPeerHosts(slices.Values(strings.Split(answer.Member, ",")), mux),
		ReadTimeout:  requestTimeout,
		WriteTimeout: requestTimeout,
		ErrorLog:     zap.NewStdLog(log.WithOptions(zap.IncreaseLevel(zap.ErrorLevel))),
	}

	listeners, err := listenAll(listen, tls)
	if err != nil {
		return nil, err
	}
	for _, l := range listeners {
		s.wg.Go(func() { _ = s.http.Serve(l) }) // returns when stop is called
	}
	return s, nil
}

func listenAll(listen []url.URL, tls *transport.TLSInfo) ([]net.Listener, error) {
	var listeners []net.Listener
	pool := connlimit.New(connlimit.ForPeers())
	for _, u := range listen {
		l, err := listenAt(u, tls, pool)
		if err != nil {
			for _, open := range listeners {
				err = errors.Join(err, open.Close())
			}
			return nil, fmt.Errorf("listen for peers on %s: %w", u.Host, err)
		}
		listeners = append(listeners, l)
	}
	return listeners, nil
}

func listenAt(u url.URL, tls *transport.TLSInfo, pool *connlimit.Pool) (net.Listener, error) {
	l, err := net.Listen("tcp", u.Host)
	if err != nil {
		return nil, err
	}
	if u.Scheme != "https" {
		return pool.Limit(l), nil
	}

	secure, err := transport.NewTLSListener(pool.Limit(l), tls)
	if err != nil {
		_ = l.Close()
	}
	return secure, err
}

// ServeHTTP responds with the member's answer.
func (s *server) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	s.mu.Lock()
	answer := s.answer
	s.mu.Unlock()

	answer.Clock = time.Now().UnixMicro()
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(answer) // on error, the other member queries again
}

func (s *server) set(answer Answer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answer = answer
}

// stop frees the addresses. Responses in progress get a moment to finish.
func (s *server) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), interval)
	defer cancel()
	if s.http.Shutdown(ctx) != nil {
		_ = s.http.Close()
	}
	s.wg.Wait()
}
