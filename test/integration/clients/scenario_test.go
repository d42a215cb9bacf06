//go:build system

package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// scenario is one run of a test with one client. It has a lock of its own, and a proxy in front of each member.
type scenario struct {
	*testing.T
	rig      *rig
	language language
	lock     string
	proxies  []*proxy
	observer *client.Client // reaches the members directly
}

func newScenario(t *testing.T, l language) *scenario {
	t.Helper()
	r := sharedRig(t)
	s := &scenario{T: t, rig: r, language: l, lock: "faults/" + r.nextID()}

	for _, address := range s.addresses(r.cluster) {
		p, err := startProxy("http://"+address, l.grpc)
		require.NoError(t, err)
		t.Cleanup(p.close)
		s.proxies = append(s.proxies, p)
	}

	observer, err := client.New(client.Config{Endpoints: r.cluster.Endpoints, TTL: testTimeout, RequestTimeout: testTimeout})
	require.NoError(t, err)
	t.Cleanup(func() { _ = observer.Close() })
	s.observer = observer
	return s
}

// addresses returns host:port of each member, for the client's protocol.
func (s *scenario) addresses(c *cluster) (addresses []string) {
	if s.language.grpc {
		return c.Endpoints
	}
	for _, url := range c.HTTP {
		addresses = append(addresses, strings.TrimPrefix(url, "http://"))
	}
	return addresses
}

// startBehindProxies starts a worker behind the proxies.
func (s *scenario) startBehindProxies(cfg settings) *worker {
	s.Helper()
	var addresses []string
	for _, p := range s.proxies {
		addresses = append(addresses, p.server.Listener.Addr().String())
	}
	return s.startAt(cfg, addresses...)
}

func (s *scenario) startAt(cfg settings, addresses ...string) *worker {
	s.Helper()
	var endpoints []string
	for _, address := range addresses {
		endpoints = append(endpoints, "http://"+address)
	}
	return startWorker(s.T, s.language, cfg, endpoints)
}

// startBehindLinks starts a worker whose TCP connections to each member can be stalled or reset.
func (s *scenario) startBehindLinks(cfg settings) (*worker, []*netfault.Proxy) {
	s.Helper()
	var links []*netfault.Proxy
	var addresses []string
	for _, address := range s.addresses(s.rig.cluster) {
		link := netfault.New(s.T, address)
		links = append(links, link)
		addresses = append(addresses, link.Addr())
	}
	return s.startAt(cfg, addresses...), links
}

// startWarm starts a worker behind the proxies, and has it open its session.
func (s *scenario) startWarm(cfg settings) *worker {
	s.Helper()
	w := s.startBehindProxies(cfg)
	w.retry("lock", s.lock+"-warm", "60")
	w.do(ok, "unlock")
	return w
}

// operation selects requests to the HTTP API. Over gRPC, each is a transaction that writes.
type operation struct{ method, path string }

var (
	acquire = operation{http.MethodPost, "/v1/locks/"}
	write   = operation{http.MethodPost, "/v1/commit"}
	release = operation{http.MethodDelete, "/v1/locks/"}
	renew   = operation{http.MethodPut, "/v1/sessions/"}
	verify  = operation{http.MethodGet, "/v1/verify/"}
)

// always is the count of a fault that lasts until the proxies are healed.
const always = 0

// inject applies a fault to the next count requests of an operation, at each member.
func (s *scenario) inject(f fault, op operation, count int) {
	s.Helper()
	r := rule{Fault: f, Method: op.method, Path: op.path, Count: count}
	if s.language.grpc {
		r = rule{Fault: f, Path: txnPath, Count: count, only: writes}
	}

	switch f {
	case lateAnswer:
		r.Seconds = 2 // longer than any client waits before it asks another member
	case refuse:
		r.Status = http.StatusTooManyRequests
		r.header = http.Header{"Content-Type": {"application/problem+json"}}
		r.Body = `{"type": "about:blank", "title": "Too Many Requests", "status": 429, "detail": "try again later"}`
	}

	s.addRule(r)
}

// addRule adds a rule at each member.
func (s *scenario) addRule(r rule) {
	s.Helper()
	for _, p := range s.proxies {
		require.NoError(s, p.add(r))
	}
}

// writes reports whether a gRPC message is a transaction that writes.
func writes(message []byte) bool {
	const prefix = 5 // a flag and a length
	var txn pb.TxnRequest
	return len(message) >= prefix && proto.Unmarshal(message[prefix:], &txn) == nil && grpcfault.Writes(&txn)
}

// seen returns the requests of an operation at all members, in the order of their arrival.
func (s *scenario) seen(op operation) (all []request) {
	for _, p := range s.proxies {
		all = append(all, p.seen(op.method, op.path)...)
	}
	slices.SortFunc(all, func(a, b request) int { return a.arrived.Compare(b.arrived) })
	return all
}

// faults returns how many requests have had a fault so far.
func (s *scenario) faults() (n int) {
	for _, p := range s.proxies {
		n += len(slices.DeleteFunc(p.seen("", ""), func(r request) bool { return r.Fault == "" }))
	}
	return n
}

// during runs step while a fault applies, and checks that the fault has hit a request.
func (s *scenario) during(f fault, op operation, count int, step func()) {
	s.Helper()
	before := s.faults()
	s.inject(f, op, count)
	step()
	s.await("a request has had the fault "+string(f), func() bool { return s.faults() > before })
	s.heal()
}

func (s *scenario) heal() {
	for _, p := range s.proxies {
		p.heal()
	}
}

// deliver sends the lost requests and the late duplicates to the members.
func (s *scenario) deliver() {
	s.Helper()
	for _, p := range s.proxies {
		_, err := p.deliver()
		require.NoError(s, err)
	}
}

func (s *scenario) await(what string, holds func() bool) {
	s.Helper()
	require.Eventually(s, testTimeout, 50*time.Millisecond, what, holds)
}

// claims returns how many claims hold the lock, and how many wait for it.
func (s *scenario) claims() (holders, waiters int) {
	s.Helper()
	info, err := s.observer.Inspect(s.Context(), s.lock)
	require.NoError(s, err)
	return len(info.Holders), len(info.Waiters)
}

func (s *scenario) wantClaims(wantHolders, wantWaiters int) {
	s.Helper()
	if holders, waiters := s.claims(); holders != wantHolders || waiters != wantWaiters {
		s.Fatalf("got %d holders and %d waiters, want %d and %d", holders, waiters, wantHolders, wantWaiters)
	}
}

// awaitClaims waits until the lock has the given numbers of claims. Its timeout is shorter than a patient worker's TTL,
// so a claim has to be released, and cannot merely expire.
func (s *scenario) awaitClaims(wantHolders, wantWaiters int) {
	s.Helper()
	require.Eventually(s, 40*time.Second, 50*time.Millisecond, "the lock has the expected claims", func() bool {
		holders, waiters := s.claims()
		return holders == wantHolders && waiters == wantWaiters
	})
}

// awaitQueue waits until n claims have their places in the queue. The claim of a first try is tentative, and does not count.
func (s *scenario) awaitQueue(n int) {
	s.Helper()
	s.await(fmt.Sprint(n, " claims wait"), func() bool {
		info, err := inspect.Lock(s.Context(), core.Of(s.observer), s.lock)
		return err == nil && len(slices.DeleteFunc(info.Waiters, func(c keys.Claim) bool { return c.Tentative })) == n
	})
}

// balance returns the record "balance", and how often it has been written.
func (s *scenario) balance() (value string, writes int64) {
	s.Helper()
	space, err := keys.NewSpace("")
	require.NoError(s, err)

	var found *pb.RangeResponse
	s.await("the record can be read", func() bool {
		resp, err := s.observer.Etcd().Get(s.Context(), space.Record(s.lock, "balance"))
		found = (*pb.RangeResponse)(resp)
		return err == nil
	})

	if len(found.Kvs) == 0 {
		return "", 0
	}
	return string(found.Kvs[0].Value), found.Kvs[0].Version
}

func (s *scenario) wantBalance(wantValue string, wantWrites int64) {
	s.Helper()
	if value, writes := s.balance(); value != wantValue || writes != wantWrites {
		s.Fatalf("got the balance %q after %d writes, want %q after %d", value, writes, wantValue, wantWrites)
	}
}

func (s *scenario) awaitBalance(want string) {
	s.Helper()
	s.await("the balance is "+want, func() bool {
		value, _ := s.balance()
		return value == want
	})
}

// takeOver waits until the observer holds the lock.
func (s *scenario) takeOver() *client.Lock {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), testTimeout)
	defer cancel()
	l, err := s.observer.Lock(ctx, s.lock)
	require.NoError(s, err)
	return l
}

func (s *scenario) breakLock(sequencer string) {
	s.Helper()
	seq, err := fencing.ParseSequencer(sequencer)
	require.NoError(s, err)
	require.NoError(s, s.observer.Break(s.Context(), client.Claim{Lock: s.lock, Token: seq.Token}, "a drill"))
}

// startOwnCluster starts a cluster of one member for this scenario.
func (s *scenario) startOwnCluster() *cluster {
	s.Helper()
	c, err := s.rig.startCluster(clusterConfig{})
	require.NoError(s, err)
	s.Cleanup(c.close)
	return c
}
