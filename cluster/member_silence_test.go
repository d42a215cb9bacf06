//go:build long

package cluster_test

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/lease/leasehttp"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// pollInterval is the pause between the polls in a polledCluster. A probe has six times as long, which is enough for a
// handshake on a busy machine.
const pollInterval = slowElection / 10

// peerProxy stands in front of a member's port for peers. It terminates TLS, so that it can count and disturb polls,
// probes and renewals while Raft's links stay up.
type peerProxy struct {
	delay        atomic.Int64                    // how long polls and probes are held, as a time.Duration
	certificate  atomic.Pointer[tls.Certificate] // for new connections; if nil, their handshakes hang
	dropPolls    atomic.Bool
	dropRenewals atomic.Bool
	holdRenewals atomic.Bool

	handshakes, probes, renewals atomic.Int64

	mu        sync.Mutex
	polls     map[string]int // by connection
	renewedOn map[string]int // the same for renewals
}

func startPeerProxy(t *testing.T, target string, files cluster.TLS, protocols []string) (p *peerProxy, address string) {
	p = &peerProxy{polls: map[string]int{}, renewedOn: map[string]int{}}
	p.useCertificate(t, files)

	info := transport.TLSInfo{CertFile: files.CertFile, KeyFile: files.KeyFile, TrustedCAFile: files.CAFile}
	member := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: target})
	member.Transport = require.Must(transport.NewTransport(info, time.Minute))(t)
	member.ErrorLog = log.New(io.Discard, "", 0)

	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.intercept(r)
		member.ServeHTTP(w, r)
	}))
	server.Config.ErrorLog = member.ErrorLog
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		p.handshakes.Add(1)
		if certificate := p.certificate.Load(); certificate != nil {
			return &tls.Config{Certificates: []tls.Certificate{*certificate}, NextProtos: protocols}, nil
		}
		<-t.Context().Done()
		return nil, t.Context().Err()
	}}
	server.StartTLS()
	t.Cleanup(func() {
		_ = server.Config.Close() // the members are still running, and Close would wait for their streams
		server.Close()
	})
	return p, server.Listener.Addr().String()
}

func (p *peerProxy) useCertificate(t *testing.T, files cluster.TLS) {
	p.certificate.Store(new(require.Must(tls.LoadX509KeyPair(files.CertFile, files.KeyFile))(t)))
}

func (p *peerProxy) intercept(r *http.Request) {
	switch {
	case r.URL.Path == "/fencelock/poll":
		if p.dropPolls.Load() {
			panic(http.ErrAbortHandler)
		}
		p.mu.Lock()
		p.polls[r.RemoteAddr]++
		p.mu.Unlock()
		wait.Sleep(r.Context(), time.Duration(p.delay.Load()))
	case r.URL.Path == rafthttp.ProbingPrefix && r.Close:
		p.probes.Add(1)
		wait.Sleep(r.Context(), time.Duration(p.delay.Load()))
	case r.URL.Path == leasehttp.LeasePrefix:
		p.mu.Lock()
		p.renewedOn[r.RemoteAddr]++
		p.mu.Unlock()
		p.renewals.Add(1)
		if p.holdRenewals.Load() {
			_, _ = io.Copy(io.Discard, r.Body) // the server notices a closed connection only after the body
			<-r.Context().Done()
		}
		if p.dropRenewals.Load() {
			panic(http.ErrAbortHandler)
		}
	}
}

// awaitPolls waits until two connections, one for each follower, have each carried n more polls and their answers.
func (p *peerProxy) awaitPolls(t *testing.T, n int) {
	t.Helper()
	p.mu.Lock()
	clear(p.polls)
	p.mu.Unlock()

	eventually(t, "the leader answers the polls of both followers", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()

		followers := 0
		for _, polls := range p.polls {
			if polls > n {
				followers++
			}
		}
		return followers >= 2
	})
}

// polledCluster has members whose Raft clocks are stopped. However slow the machine is, only the followers'
// polls and probes can therefore cause an election.
type polledCluster struct {
	*clustertest.Cluster
	leader       int
	followers    []int
	term         uint64
	proxies      []*peerProxy
	proxy        *peerProxy // the leader's
	warnings     *observer.ObservedLogs
	resumeClocks []func()
}

func startPolledCluster(t *testing.T, members int) *polledCluster {
	return startPolledClusterSpeaking(t, members, "h2", "http/1.1")
}

func startPolledClusterSpeaking(t *testing.T, members int, protocols ...string) *polledCluster {
	files := peerFiles(newCertFiles(t))
	core, warnings := observer.New(zap.WarnLevel)

	c := &polledCluster{proxies: make([]*peerProxy, members), warnings: warnings}
	c.Cluster = clustertest.StartConfig(t, clustertest.Config{
		Members:  members,
		Election: slowElection,
		Edit: func(i int, cfg *cluster.Config) {
			var address string
			c.proxies[i], address = startPeerProxy(t, cfg.ListenPeer[0], files, protocols)
			cfg.InitialCluster[cfg.Name] = []string{address} // all members share this map
			cfg.PeerTLS = files
			cfg.Logger = zap.New(core)
		},
	})

	c.leader = c.Leader(t.Context())
	for _, m := range c.Members {
		c.resumeClocks = append(c.resumeClocks, m.StopRaftClock())
	}
	for i := 1; i < members; i++ {
		c.followers = append(c.followers, (c.leader+i)%members)
	}
	c.term = c.Members[c.leader].RaftStatus().GetTerm()
	c.proxy = c.proxies[c.leader]

	c.proxy.awaitPolls(t, 2)
	return c
}

func (c *polledCluster) wantSameLeader(t *testing.T) {
	t.Helper()
	for _, i := range c.followers {
		got, want := c.Members[i].RaftStatus(), c.Members[c.leader].ID()
		if got.Lead != want || got.GetTerm() != c.term {
			t.Fatalf("member %d: got the leader %x in term %d, want %x in %d", i, got.Lead, got.GetTerm(), want, c.term)
		}
	}
}

// stallUntil holds the leader's polls and probes, and repeats step until a counter has risen by n. A busy machine can
// make the followers too patient for that many probes, so one will do once their polls have timed out.
func (c *polledCluster) stallUntil(t *testing.T, counter *atomic.Int64, n int64, step func()) {
	t.Helper()
	before := counter.Load()
	end := time.Now().Add(4 * slowElection)

	c.proxy.delay.Store(int64(time.Hour))
	eventually(t, "the followers have probed several times", func() bool {
		step()
		probes := counter.Load() - before
		return probes >= n || (probes > 0 && time.Now().After(end))
	})
}

// awaitSuccessor cuts the leader off, silences it until the followers vote, and waits for the new leader. silence must
// block until its context ends, and then undo the fault. It gets three tries, because the followers are more patient
// after a busy machine has delayed an answer.
func (c *polledCluster) awaitSuccessor(t *testing.T, silence func(context.Context)) {
	t.Helper()
	for _, m := range c.Members {
		m.AwaitIdle(t) // so that both followers have the same log, and either can win
	}
	c.Cut(c.leader)
	voted := func() bool { return c.Members[c.followers[0]].RaftStatus().GetTerm() > c.term }

	for try := 1; ; try++ {
		ctx, cancel := context.WithTimeout(t.Context(), 4*slowElection)
		var fault sync.WaitGroup
		fault.Go(func() { silence(ctx) })
		eventually(t, "the try is over", func() bool { return voted() || ctx.Err() != nil })
		cancel()
		fault.Wait()

		if voted() {
			break
		}
		if try == 3 {
			t.Fatal("got no vote, want one without Raft's timeout")
		}
		c.proxy.awaitPolls(t, 20)
	}

	for _, resume := range c.resumeClocks {
		resume() // in case the vote is split
	}
	if got := c.Leader(t.Context()); got == c.leader {
		t.Errorf("got the leader %d, want one of %v", got, c.followers)
	}
}

// holdPolls holds the leader's polls and probes until ctx ends.
func (c *polledCluster) holdPolls(ctx context.Context) {
	c.proxy.delay.Store(int64(time.Hour))
	<-ctx.Done()
	c.proxy.delay.Store(0)
}

func TestSilentLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)

	c.awaitSuccessor(t, c.holdPolls)
}

// Renewals get stuck on all open connections, so that the followers' next polls are never even sent. That needs HTTP/1, which
// members speak without TLS.
func TestSilentLeaderIsReplacedUnderRenewals(t *testing.T) {
	t.Parallel()
	c := startPolledClusterSpeaking(t, 3, "http/1.1")

	first, second := c.MemberClient(t, c.followers[0]), c.MemberClient(t, c.followers[1])
	c.proxy.holdRenewals.Store(true)

	c.awaitSuccessor(t, func(ctx context.Context) {
		certificate := c.proxy.certificate.Swap(nil)
		defer c.proxy.certificate.Store(certificate)

		var holders sync.WaitGroup
		for range 10 {
			holders.Go(func() { _, _ = first.KeepAliveOnce(ctx, 1) })
			holders.Go(func() { _, _ = second.KeepAliveOnce(ctx, 1) })
		}
		holders.Wait()
	})
}

// The leader stalls while its certificate is bad, so each probe fails at once.
func TestBadCertificateCausesNoElection(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)

	c.Cut(c.leader)
	c.proxy.useCertificate(t, peerFiles(newCertFiles(t)))
	c.stallUntil(t, &c.proxy.handshakes, 10, func() { c.wantSameLeader(t) })
}

// One follower can only dial out. The others are a majority, but it could win, and then no renewal would reach it.
func TestSilentLeaderStaysIfAFollowerCannotBeReached(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 5)
	c.proxies[c.followers[0]].dropPolls.Store(true)
	c.followers = c.followers[1:] // that one does forget the leader

	c.Cut(c.leader)
	c.stallUntil(t, &c.proxy.probes, 9, func() { c.wantSameLeader(t) })
}

// On slow disks an election takes many seconds, and a leader that has only lost its network for a moment is back sooner.
func TestSilentLeaderStaysOnSlowDisks(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	var syncs atomic.Int64
	for _, i := range c.followers {
		c.Members[i].SetDiskProbe(func() {
			wait.Sleep(t.Context(), slowElection)
			syncs.Add(1)
		})
	}

	c.Cut(c.leader)
	c.stallUntil(t, &syncs, 2, func() { c.wantSameLeader(t) })

	for _, i := range c.followers {
		c.Members[i].SetDiskProbe(func() {})
	}
	c.proxy.delay.Store(0)
	c.proxy.awaitPolls(t, 2)
	c.awaitSuccessor(t, c.holdPolls)
}

// An overloaded leader may answer neither polls nor probes in time, although Raft still makes progress.
func TestLeaderThatCommitsStays(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	etcd := c.MemberClient(t, c.leader)
	put(t, etcd, "k", "v")
	changed := c.Members[c.followers[0]].LeaderChanged()

	c.stallUntil(t, &c.proxy.probes, 4, func() {
		put(t, etcd, "k", "v")
		if wait.Closed(changed) {
			t.Fatal("got a follower that took its leader for dead, want it to see the commits")
		}
	})
}

func TestDistantLeaderIsNotProbed(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	c.proxy.delay.Store(int64(pollInterval * 3 / 2))
	c.proxy.awaitPolls(t, 1)

	// A busy machine can make any single answer late.
	eventually(t, "several polls in a row cause no probe", func() bool {
		before := c.proxy.probes.Load()
		c.proxy.awaitPolls(t, 2)
		return c.proxy.probes.Load() == before
	})
}

func TestPollsDoNotWaitForTheMemberList(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)

	list := c.Members[c.leader].MemberListLock()
	list.Lock()
	defer list.Unlock()
	c.proxy.awaitPolls(t, 2)
}

// The followers have never forwarded a renewal, so the holders share the connections of their polls.
func TestLeaderTakesNoNewConnections(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	c.proxy.certificate.Store(nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	var holders sync.WaitGroup
	defer holders.Wait()
	for _, i := range c.followers {
		etcd := c.MemberClient(t, i)
		session := require.Must(etcd.Grant(ctx, 200))(t)
		for range 20 {
			holders.Go(func() {
				if _, err := etcd.KeepAliveOnce(ctx, session.ID); err != nil {
					t.Errorf("a renewal at member %d: got %v, want an answer", i, err)
				}
			})
		}
	}
}

func TestFollowerLogsWhyRenewalsFail(t *testing.T) {
	t.Parallel()
	c := startPolledCluster(t, 3)
	etcd := c.MemberClient(t, c.followers[0])
	session := require.Must(etcd.Grant(t.Context(), 200))(t)
	warnings := func() []observer.LoggedEntry { return c.warnings.FilterMessageSnippet("cannot forward").All() }

	began := time.Now()
	c.proxy.dropRenewals.Store(true)
	renewed := make(chan error, 1)
	go func() { renewed <- require.ErrOf(etcd.KeepAliveOnce(t.Context(), session.ID)) }()

	eventually(t, "the follower warns", func() bool { return len(warnings()) > 0 })
	if got := warnings()[0].ContextMap(); got["error"] == nil || got["leader"] != c.Members[c.leader].PeerAddrs()[0] {
		t.Errorf("got the fields %v, want the error and the leader's address", got)
	}

	before := c.proxy.renewals.Load()
	eventually(t, "the follower keeps trying", func() bool { return c.proxy.renewals.Load() >= before+5 })
	if got, want := len(warnings()), 1+int(time.Since(began)/(30*time.Second)); got > want {
		t.Errorf("got %d warnings, want at most %d", got, want)
	}

	c.proxy.dropRenewals.Store(false)
	require.NoError(t, <-renewed)
}
