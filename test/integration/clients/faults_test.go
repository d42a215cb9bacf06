//go:build system

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

type namedScenario struct {
	name string
	run  func(*scenario)
}

// scenarios is the suite of faults. The slowest come first.
var scenarios = []namedScenario{
	{"renewals pass a hung member", renewalsPassHungMember},
	{"a hung member delays an acquisition little", hungMember(timeAcquisition)},
	{"a hung member delays a waiter little", hungMember(timeHandOver)},
	{"a hung member delays a write little", hungMember(timeWrite)},
	{"a hung member delays a release little", hungMember(timeRelease)},
	{"late answers", takesEffectOnce(lateAnswer)},
	{"lost answers", takesEffectOnce(loseAnswer)},
	{"lost requests", takesEffectOnce(loseRequest)},
	{"duplicates", takesEffectOnce(duplicate)},
	{"late duplicates", takesEffectOnce(duplicateLater)},
	{"a paused holder", pausedHolder},
	{"a read decides an uncertain write", readDecidesUncertainWrite},
	{"an applied write is not refused by a proxy", appliedWriteThenRefusal},
	{"an applied write is not refused after a break", appliedWriteThenBreak},
	{"a break fails the block", breakFailsBlock},
	{"a break is noticed in the block", breakIsNoticed},
	{"a release without an answer", unansweredRelease(loseAnswer)},
	{"a release that does not arrive", unansweredRelease(loseRequest)},
	{"a released lock does not look held", releasedLock},
	{"a wait that times out leaves no claim", waitTimesOut},
	{"an acquisition without an answer leaves no claim", unansweredAcquisition(loseAnswer)},
	{"an acquisition that arrives late leaves no claim", unansweredAcquisition(hang)},
	{"a waiter keeps its place", waiterKeepsPlace},
	{"an older holder writes after a rollback", crossingAfterRollback},
	{"a committed transaction is gone", lostCommit},
	{"a renewed certificate", renewedCertificate},
	{"a certificate expires", expiringCertificate},
	{"two clusters are refused", twoClusters},
	{"a full store", fullStore},
}

// httpScenarios are only for the clients of the HTTP API.
var httpScenarios = []namedScenario{
	{"slow members get few duplicates", slowMembers},
	{"the cluster dies during a wait", clusterDiesDuringWait},
	{"an applied write is not refused after a proxy's retry", appliedWriteThenProxyRetry},
	{"a lock takes two requests", twoRequests},
	{"a duplicate arrives after the release", duplicateAfterRelease},
	{"a long poll leaves a hung member early", pollLeavesHungMember},
	{"a break fails the block despite lost answers", breakFailsBlockDespite(loseAnswer)},
	{"a break fails the block despite duplicates", breakFailsBlockDespite(duplicate)},
	{"no request waits beyond the timeout", waitsWithinTimeout},
	{"a JWT file is being replaced", unsteadyJWTFile},
}

func TestFaults(t *testing.T) {
	t.Parallel()
	var group errgroup.Group
	group.SetLimit(12) // scenarios mostly wait, so more run at a time than -parallel would allow
	startScenario := func(sc namedScenario, l language) {
		group.Go(func() error {
			t.Run(l.name+"/"+sc.name, func(t *testing.T) { sc.run(newScenario(t, l)) })
			return nil
		})
	}

	for _, sc := range httpScenarios {
		for _, l := range languages {
			if !l.grpc {
				startScenario(sc, l)
			}
		}
	}
	for _, sc := range scenarios {
		for _, l := range languages {
			startScenario(sc, l)
		}
	}
	require.NoError(t, group.Wait())
}

// takesEffectOnce applies a fault to the first request of each operation at each member. The program must not notice,
// even if the affected requests arrive in the middle of its next block, or after that block.
func takesEffectOnce(f fault) func(*scenario) {
	return func(s *scenario) {
		w := s.startWarm(patient)
		s.during(f, acquire, 1, func() { w.do(ok, "lock", s.lock, "60") })
		s.wantClaims(1, 0)

		s.during(f, write, 1, func() { w.do(ok, "put", "balance", "100") })
		w.do(ok, "put", "balance", "110")
		s.deliver()
		s.wantClaims(1, 0)
		s.wantBalance("110", 2)

		s.during(f, release, 1, func() { w.do(ok, "unlock") })
		s.awaitClaims(0, 0)

		s.during(f, acquire, 1, func() { w.do(ok, "lock", s.lock, "60") })
		w.do(ok, "unlock")
		w.do(ok, "lock", s.lock, "60")
		s.deliver()
		s.wantClaims(1, 0)
		w.do(ok, "put", "balance", "120")
		w.do(ok, "unlock")
		s.awaitClaims(0, 0)
		s.wantBalance("120", 3)
	}
}

// A write is applied, but its answer is lost, and the retry finds the lock broken. The client must not report
// "lost", because the program would then repeat its deposit.
func appliedWriteThenBreak(s *scenario) {
	w := s.startBehindProxies(patient)
	sequencer := w.do(ok, "lock", s.lock, "60")

	s.during(loseAnswer, write, always, func() {
		w.send("put", "balance", "110")
		s.awaitBalance("110")
		s.breakLock(sequencer)
	})

	w.expect(ok, uncertain)
	w.do(lost, "unlock")
	s.wantBalance("110", 1)
}

// roundTripper is an [http.RoundTripper].
type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// A proxy loses the answer to a write, and the lock is broken. Like nginx, the proxy then repeats any request but a POST, and
// the client sees only the second answer.
func appliedWriteThenProxyRetry(s *scenario) {
	awaitBreak, broken := context.WithCancel(s.Context())
	defer broken()

	member := require.Must(url.Parse(s.proxies[0].server.URL))(s)
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(member) }, ErrorLog: log.New(io.Discard, "", 0)}
	proxy.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
		if r.Body == nil || awaitBreak.Err() != nil { // only a write has a body
			return http.DefaultTransport.RoundTrip(r)
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, err
		}
		send := func() (*http.Response, error) {
			attempt := r.Clone(r.Context())
			attempt.Body = io.NopCloser(bytes.NewReader(body))
			return http.DefaultTransport.RoundTrip(attempt)
		}

		if first, err := send(); err == nil {
			first.Body.Close()
		}
		<-awaitBreak.Done()
		if r.Method == http.MethodPost {
			return nil, io.ErrUnexpectedEOF
		}
		return send()
	})
	server := httptest.NewServer(proxy)
	s.Cleanup(server.Close)

	w := s.startAt(patient, server.Listener.Addr().String())
	sequencer := w.do(ok, "lock", s.lock, "60")
	w.send("put", "balance", "110")
	s.awaitBalance("110")
	s.breakLock(sequencer)
	broken()

	w.expect(ok, uncertain)
	s.wantBalance("110", 1)
}

// The retries of a write that was applied get a 429, which says nothing about the first attempt.
func appliedWriteThenRefusal(s *scenario) {
	w := s.startBehindProxies(impatient)
	w.retry("lock", s.lock, "60")
	w.retry("get", "balance")

	s.inject(refuse, write, always)
	s.inject(loseAnswer, write, 1)
	w.send("put", "balance", "110")
	w.expect(ok, uncertain)

	if _, writes := s.balance(); writes > 1 {
		s.Errorf("the balance was written %d times, want once at most", writes)
	}
}

// A write that got no answer is not applied after the holder's next read, even if its retries were refused.
func readDecidesUncertainWrite(s *scenario) {
	w := s.startBehindProxies(impatient)
	w.retry("lock", s.lock, "60")
	w.retry("put", "balance", "100")

	s.inject(refuse, write, always)
	s.during(loseRequest, write, 1, func() {
		w.do(uncertain, "put", "balance", "90")
		w.send("get", "balance")
		w.expect(uncertain, unavailable)
	})

	read := w.retry("get", "balance")
	s.deliver()
	if now, _ := s.balance(); now != read {
		s.Errorf("the holder has read %q, but the balance is %q after the write has arrived", read, now)
	}

	w.retry("put", "balance", "110")
	w.do(ok, "unlock")
}

// The lock is broken and taken over while the block runs. The block ends before a renewal could reveal that, and must still fail.
func breakFailsBlock(s *scenario) {
	w := s.startBehindProxies(patient)
	s.breakLock(w.do(ok, "lock", s.lock, "60"))
	next := s.takeOver()

	w.do(lost, "unlock")
	s.wantClaims(1, 0)
	require.NoError(s, next.Unlock(s.Context()))

	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "unlock")
}

// A break fails the block even if every release has a fault. If all answers are lost, the client has to learn of the
// break from another request.
func breakFailsBlockDespite(f fault) func(*scenario) {
	return func(s *scenario) {
		w := s.startBehindProxies(patient)
		s.breakLock(w.do(ok, "lock", s.lock, "60"))
		s.inject(f, release, always)
		w.do(lost, "unlock")
	}
}

// A lock costs one request to acquire and one to release, because renewals are per session. Hedged duplicates count once.
func twoRequests(s *scenario) {
	w := s.startBehindProxies(settings{ttl: 15})
	w.do(ok, "lock", s.lock, "60")
	s.await("the session has been renewed twice", func() bool {
		return slices.ContainsFunc(s.proxies, func(p *proxy) bool { return len(p.seen(http.MethodPut, "/v1/sessions/")) >= 2 })
	})
	w.do(ok, "unlock")

	var got []string
	for _, p := range s.proxies {
		for _, r := range p.seen("", "") {
			if strings.HasSuffix(r.Path, s.lock) {
				got = append(got, r.Method+" "+r.Path+"?request="+r.url.Query().Get("request"))
			}
		}
	}

	slices.Sort(got)
	request := " /v1/locks/" + s.lock + "?request=1"
	if got, want := slices.Compact(got), []string{"DELETE" + request, "POST" + request}; !slices.Equal(got, want) {
		s.Errorf("got the requests %q, want %q", got, want)
	}
}

// While every member is slow, a try succeeds. Once the client has noticed, it sends at most one duplicate for a lock.
func slowMembers(s *scenario) {
	w := s.startWarm(patient)
	for _, op := range []operation{acquire, release} {
		s.addRule(rule{Fault: lateAnswer, Method: op.method, Path: op.path, Seconds: 2.2})
	}

	s.await("a try and its release take at most 3 requests", func() bool { // a stalled machine gets another try
		name := s.lock + "/" + s.rig.nextID()
		w.send("lock", name, "0")
		if got, _ := w.expect(ok, unavailable); got != ok {
			return false
		}
		w.do(ok, "unlock")

		requests := s.seen(operation{path: acquire.path + name})
		return len(requests) <= 3 && !slices.ContainsFunc(requests, func(r request) bool { return r.abandoned })
	})
}

// The first attempt of an acquisition is overtaken by its duplicate, and reaches its member only after the release.
func duplicateAfterRelease(s *scenario) {
	w := s.startWarm(patient)
	for _, timeout := range []string{"0", "60"} {
		var count atomic.Int32
		first := func([]byte) bool { return count.Add(1) == 1 }
		s.addRule(rule{Fault: hang, Method: acquire.method, Path: acquire.path, only: first})
		w.retry("lock", s.lock, timeout)
		w.do(ok, "unlock")
		s.awaitClaims(0, 0)

		s.deliver()
		s.wantClaims(0, 0)
	}
}

// A waiter has been told who holds the lock, but by its timeout no member answers. The lock may be free by then.
func clusterDiesDuringWait(s *scenario) {
	w := s.startWarm(patient)
	s.takeOver()
	w.send("lock", s.lock, "15")
	s.await("the worker has been refused, and asks again", func() bool {
		polls := s.seen(acquire)
		refused := slices.IndexFunc(polls, func(r request) bool { return r.Status == http.StatusLocked })
		return refused >= 0 && refused < len(polls)-1
	})

	for _, p := range s.proxies {
		p.close()
	}
	w.expect(unavailable)
}

// A holder that does nothing with its lock learns of the break, too.
func breakIsNoticed(s *scenario) {
	w := s.startBehindProxies(settings{ttl: 15, requestTimeout: 50})
	s.breakLock(w.do(ok, "lock", s.lock, "60"))

	w.do(ok, "await-end")
	w.do(lost, "check")
	w.do(lost, "put", "balance", "110")
	if got := w.do(lost, "unlock"); !strings.Contains(got, "was broken by") || !strings.Contains(got, "a drill") {
		s.Errorf("got the error %q, want it to say who broke the lock, and why", got)
	}
	s.wantBalance("", 0)
}

// A release that gets no answer does not fail a healthy block. The client releases the lock as soon as it can.
func unansweredRelease(f fault) func(*scenario) {
	return func(s *scenario) {
		w := s.startBehindProxies(impatient)
		w.retry("lock", s.lock, "60")
		s.during(f, release, always, func() { w.do(ok, "unlock") })
		w.do(lost, "check")
		s.awaitClaims(0, 0)
	}
}

// Work that outlives its block is told that the lock is gone.
func releasedLock(s *scenario) {
	w := s.startBehindProxies(patient)
	w.do(ok, "lock", s.lock, "60")
	w.do(ok, "put", "balance", "100")
	w.do(ok, "check")
	w.do(ok, "unlock")

	w.do(lost, "check")
	w.do(ok, "await-end")
	w.do(lost, "put", "balance", "110")
	w.do(lost, "get", "balance")
	s.wantBalance("100", 1)
}

func waitTimesOut(s *scenario) {
	w := s.startWarm(patient)
	holder := s.takeOver()

	s.await("the worker is told who holds the lock", func() bool {
		w.send("lock", s.lock, "1")
		got, _ := w.expect(locked, unavailable, uncertain) // the timeout may expire before the first answer
		return got == locked
	})

	s.awaitClaims(1, 0)
	require.NoError(s, holder.Unlock(s.Context()))
	s.awaitClaims(0, 0)
}

// No request asks to wait for longer than the caller's timeout. The member then ends the wait, and the connection stays usable.
func waitsWithinTimeout(s *scenario) {
	w := s.startWarm(patient)
	s.takeOver()
	w.send("lock", s.lock, "2")
	w.expect(locked, unavailable)

	for _, p := range s.proxies {
		for _, r := range p.seen(acquire.method, acquire.path+s.lock) {
			if wait, _ := strconv.ParseFloat(r.url.Query().Get("wait"), 64); wait > 2 && r.Path == acquire.path+s.lock {
				s.Errorf("got a request that waits for %v s, want at most 2 s", wait)
			}
		}
	}
}

// The worker gives up on an acquisition, but its session lives on. The abandoned request must not hold the lock until the session ends.
func unansweredAcquisition(f fault) func(*scenario) {
	return func(s *scenario) {
		w := s.startWarm(impatient)

		s.inject(f, acquire, always)
		s.await("a request has had the fault", func() bool {
			w.send("lock", s.lock, "1")
			w.expect(unavailable, uncertain)
			return s.faults() > 0
		})

		s.heal()
		s.deliver()
		s.awaitClaims(0, 0)
		w.retry("lock", s.lock, "60")
	}
}

// hungMember makes each member hang in turn, which includes the member that the client prefers. The block passes to timed
// the step during which the member hangs. The client has to switch to another member without waiting for a timeout.
func hungMember(block func(s *scenario, w *worker, timed func(step func()))) func(*scenario) {
	// A step takes about a second. The bound is below the shortest timeout that could also end it: 10 s, for a long poll.
	const bound = 8 * time.Second
	return func(s *scenario) {
		w, links := s.startBehindLinks(patient)
		block(s, w, func(step func()) { step() })

		for i, link := range links {
			block(s, w, func(step func()) {
				link.Stall()
				defer link.Pass()
				began := time.Now()
				step()
				if took := time.Since(began); took > bound {
					s.Errorf("while member %d hung, the step took %v, want at most %v", i, took, bound)
				}
			})
		}
		s.awaitClaims(0, 0)
	}
}

func timeAcquisition(s *scenario, w *worker, timed func(func())) {
	timed(func() { w.do(ok, "lock", s.lock, "60") })
	w.do(ok, "unlock")
}

func timeHandOver(s *scenario, w *worker, timed func(func())) {
	holder := s.takeOver()
	w.send("lock", s.lock, "120")
	s.awaitQueue(1)

	timed(func() {
		require.NoError(s, holder.Unlock(s.Context()))
		w.expect(ok)
	})
	w.do(ok, "unlock")
}

func timeWrite(s *scenario, w *worker, timed func(func())) {
	w.do(ok, "lock", s.lock, "60")
	timed(func() { w.do(ok, "put", "balance", "100") })
	w.do(ok, "unlock")
}

func timeRelease(s *scenario, w *worker, timed func(func())) {
	w.do(ok, "lock", s.lock, "60")
	timed(func() {
		w.do(ok, "unlock")
		s.awaitClaims(0, 0)
	})
}

// A long poll lasts 4 s or more, but its client finds out in about a second that the member hangs.
func pollLeavesHungMember(s *scenario) {
	w := s.startWarm(patient)
	s.await("the lock is granted within 3 s", func() bool { // a stalled machine gets another try
		var preferred *proxy
		var latest time.Time
		for _, p := range s.proxies {
			for _, r := range p.seen(release.method, release.path) {
				if r.arrived.After(latest) {
					preferred, latest = p, r.arrived
				}
			}
		}
		require.NoError(s, preferred.add(rule{Fault: hang}))
		defer s.heal()

		began := time.Now()
		w.do(ok, "lock", s.lock, "60")
		took := time.Since(began)
		w.do(ok, "unlock")
		return took < 3*time.Second
	})
}

// The member that has granted the lock hangs for longer than the TTL.
func renewalsPassHungMember(s *scenario) {
	const ttl = 20
	w, links := s.startBehindLinks(settings{ttl: ttl, requestTimeout: 50})
	w.do(ok, "lock", s.lock, "60")

	busiest := links[0]
	for _, link := range links {
		if link.BytesUp() > busiest.BytesUp() {
			busiest = link
		}
	}
	busiest.Stall()

	ctx, cancel := context.WithTimeout(s.Context(), (ttl+2)*time.Second)
	defer cancel()
	if _, err := s.observer.Lock(ctx, s.lock); !errors.Is(err, context.DeadlineExceeded) {
		s.Fatalf("another client waits for longer than the TTL: got %v, want a timeout", err)
	}
	w.do(ok, "put", "balance", "100")
	w.do(ok, "unlock")
}

// A holder is paused until another client has taken over. The first thing that it does on waking is to write, which must be refused.
func pausedHolder(s *scenario) {
	w := s.startBehindProxies(settings{ttl: 4, requestTimeout: 50})
	w.retry("lock", s.lock, "60")
	w.send("get", "balance")
	w.expect(ok, lost) // a stall may have come before the pause

	w.pause()
	next := s.takeOver()
	_, err := next.KV().Put(s.Context(), "balance", []byte("90"))
	require.NoError(s, errors.Join(err, next.Unlock(s.Context())))

	w.send("put", "balance", "110")
	w.signal(syscall.SIGCONT)
	w.expect(lost)
	w.do(lost, "check")
	w.do(ok, "await-end")
	w.do(lost, "unlock")
	s.wantBalance("90", 1)

	w.retry("lock", s.lock, "60") // in a new session
}

// The first waiter keeps its place in the queue, although all its connections break and one member stays unreachable.
func waiterKeepsPlace(s *scenario) {
	holder := s.takeOver()
	first, links := s.startBehindLinks(patient)
	first.send("lock", s.lock, "120")
	s.awaitQueue(1)
	second := s.startBehindProxies(patient)
	second.send("lock", s.lock, "120")
	s.awaitQueue(2)

	links[0].Refuse()
	for _, link := range links {
		link.Reset()
	}

	require.NoError(s, holder.Unlock(s.Context()))
	first.expect(ok)
	s.wantClaims(1, 1)
	first.do(ok, "unlock")
	second.expect(ok)
	second.do(ok, "unlock")
}

// A client refuses endpoints of two clusters, because each would grant the lock. It waits only briefly for an endpoint to
// name its cluster, so on a stalled machine it may get the lock anyway. The test then starts over.
func twoClusters(s *scenario) {
	ours := s.addresses(s.rig.cluster)[0]
	other := s.addresses(s.startOwnCluster())[0]
	hung := netfault.New(s.T, ours)
	hung.Stall()

	for _, addresses := range [][]string{{ours, other}, {hung.Addr(), other, ours}} {
		s.await("the endpoints are refused twice in a row", func() bool {
			w := s.startAt(patient, addresses...)
			for range 2 {
				w.send("lock", "faults/"+s.rig.nextID(), "30")
				got, text := w.expect(failed, ok)
				if got == ok {
					return false
				}
				if !strings.Contains(text, "two clusters") {
					s.Errorf("got %q, want a refusal of two clusters", text)
				}
			}
			return true
		})
	}
}

// A full store refuses a lock outright. The outcome of a write is uncertain, because the write that fills the store is still applied.
func fullStore(s *scenario) {
	c := s.startOwnCluster()
	holder := s.startAt(patient, s.addresses(c)...)
	holder.do(ok, "lock", s.lock, "60")
	require.NoError(s, c.fill(s.Context()))

	refusal := uncertain
	if s.language.grpc { // only the Go client can find out that the write was not applied
		refusal = failed
	}
	holder.do(refusal, "put", "balance", "100")

	late := s.startAt(patient, s.addresses(c)...)
	if text := late.do(failed, "lock", s.lock+"-other", "30"); !strings.Contains(text, "full") {
		s.Errorf("got %q, want that the store is full", text)
	}
	holder.do(ok, "unlock")
}

// Holders in all languages add to one counter, while answers are lost and requests are duplicated.
func TestHoldersExcludeEachOther(t *testing.T) {
	t.Parallel()
	for _, l := range languages {
		if l.prepare != nil {
			l.prepare(t) // before any timeout starts
		}
	}

	faults := []fault{loseAnswer, duplicate, loseRequest, duplicateLater}
	counter := newScenario(t, languages[0])
	blocker := counter.takeOver() // held until all workers wait, so that they compete from the start
	var inside atomic.Int32
	var deposits atomic.Int64

	deposit := func(s *scenario, w *worker, f fault) {
		s.during(f, acquire, 1, func() { w.do(ok, "lock", counter.lock, "120") })
		if inside.Add(1) > 1 {
			s.Error("two workers hold the lock")
		}

		value, _ := strconv.Atoi(w.do(ok, "get", "balance"))
		s.during(f, write, 1, func() { w.do(ok, "put", "balance", strconv.Itoa(value+1)) })
		deposits.Add(1)

		inside.Add(-1)
		s.during(f, release, 1, func() { w.do(ok, "unlock") })
		s.deliver()
	}

	var workers sync.WaitGroup
	defer workers.Wait()
	for _, l := range languages {
		workers.Go(func() {
			t.Run(l.name, func(t *testing.T) {
				s := newScenario(t, l)
				w := s.startWarm(patient)
				for _, f := range slices.Repeat(faults, 3) {
					deposit(s, w, f)
				}
			})
		})
	}

	counter.awaitQueue(len(languages))
	require.NoError(t, blocker.Unlock(t.Context()))
	workers.Wait()
	counter.wantBalance(fmt.Sprint(deposits.Load()), deposits.Load())
}
