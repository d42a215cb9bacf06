//go:build system

package main

import (
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

// TestRenewals checks the rules under "Renew a session" in client/retries.md. Its scenarios only wait, so all of them run at once.
func TestRenewals(t *testing.T) {
	t.Parallel()
	var group sync.WaitGroup
	for _, sc := range []namedScenario{
		{"slow members get no duplicates", slowRenewals},
		{"a congested client passes two hung members of five", congestedClientPassesHungMembers},
		{"a firewall drops every connection", droppedConnections},
		{"claims that are not listed are verified late", unlistedClaims},
	} {
		for _, l := range languages {
			if l.grpc || l.name == "asyncio" { // asyncio renews with the same code as Python
				continue
			}
			group.Go(func() {
				t.Run(l.name+"/"+sc.name, func(t *testing.T) { sc.run(newScenario(t, l)) })
			})
		}
	}
	group.Wait()
}

// awaitRenewal waits until a renewal that arrives after the given time succeeds without a fault.
func (s *scenario) awaitRenewal(after time.Time) {
	s.Helper()
	s.await("the session is renewed", func() bool {
		return slices.ContainsFunc(s.seen(renew), func(r request) bool {
			return r.arrived.After(after) && r.Fault == "" && r.Status == http.StatusOK
		})
	})
}

// Once it knows that the members are slow, the client sends one attempt for each renewal. It never closes a connection.
func slowRenewals(s *scenario) {
	const delay = 2500 * time.Millisecond
	s.addRule(rule{Fault: lateAnswer, Method: renew.method, Path: renew.path, Seconds: delay.Seconds()})
	w := s.startBehindProxies(settings{ttl: 24})
	w.do(ok, "lock", s.lock, "60")

	s.await("a renewal has no duplicate", func() bool { // if the machine stalls, this may take several renewals
		attempts := s.seen(renew)
		n := len(attempts)
		return n >= 2 && attempts[n-1].arrived.Sub(attempts[n-2].arrived) > delay && time.Since(attempts[n-1].arrived) > delay
	})
	w.do(ok, "check")

	for i, r := range s.seen(renew) {
		if r.abandoned {
			s.Errorf("attempt %d was abandoned, want it to stay open until its answer", i)
		}
	}
}

// The first attempt to renew fails, so the client delays its duplicates as long as it can. Even with two hung members,
// it must reach a healthy member in time.
func congestedClientPassesHungMembers(s *scenario) {
	for _, address := range s.addresses(s.rig.cluster)[:2] {
		p, err := startProxy("http://"+address, false)
		require.NoError(s, err)
		s.Cleanup(p.close)
		s.proxies = append(s.proxies, p)
	}

	first := func(n int32) func([]byte) bool { // counts the requests at all members together
		var count atomic.Int32
		return func([]byte) bool { return count.Add(1) <= n }
	}
	s.addRule(rule{Fault: hang, Method: renew.method, Path: renew.path, only: first(2)})
	s.addRule(rule{Fault: refuse, Method: renew.method, Path: renew.path, only: first(1)})
	w := s.startBehindProxies(settings{ttl: 36})
	w.do(ok, "lock", s.lock, "60")

	s.awaitRenewal(time.Time{})
	w.do(ok, "unlock")

	attempts := s.seen(renew)
	if took := attempts[3].arrived.Sub(attempts[0].arrived); took < 4*time.Second {
		s.Errorf("got four attempts within %v, want the duplicates to wait after a failure", took)
	}
}

// When a firewall drops all open connections, the client opens a new one without trying each of the old ones first.
func droppedConnections(s *scenario) {
	// The first renewal has to go to every member, which leaves a connection to each.
	s.addRule(rule{Fault: refuse, Method: renew.method, Path: renew.path, Count: 1})
	w := s.startBehindProxies(settings{ttl: 30})
	w.do(ok, "lock", s.lock, "60")
	s.awaitRenewal(time.Time{})

	for _, p := range s.proxies {
		p.dropConnections()
	}
	s.awaitRenewal(time.Now())

	dropped := slices.DeleteFunc(s.seen(renew), func(r request) bool { return r.Fault != hang })
	if len(dropped) > 2 {
		s.Errorf("got %d attempts on dropped connections, want at most 2", len(dropped))
	}

	w.do(ok, "put", "balance", "100")
	w.do(ok, "unlock")
}

// The proxies answer renewals without listing the session's claims, as an overloaded member does. The holder still learns of a break.
func unlistedClaims(s *scenario) {
	s.addRule(rule{Fault: refuse, Method: renew.method, Path: renew.path, Status: http.StatusOK,
		header: http.Header{"Content-Type": {"application/json"}}, Body: `{"session": "any", "ttl": 18}`})
	w := s.startBehindProxies(settings{ttl: 18})
	s.breakLock(w.do(ok, "lock", s.lock, "60"))

	w.do(ok, "await-end")

	verified := s.seen(verify)
	if len(verified) == 0 {
		s.Fatal("the lock has ended without a verification")
	}
	if after := verified[0].arrived.Sub(s.seen(renew)[0].arrived); after < 12*time.Second {
		s.Errorf("got a verification %v after the first renewal, want none until the session is 30 s old", after)
	}
}
