package gateway_test

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLockOverHTTP(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints(), Owner: "go"})

	held := a.take("accounts/42", "owner=script&reason=migration&labels=team=a,run=7")
	info := awaitClaims(t, c, "accounts/42", 1)
	if h := info.Holders[0]; h.Owner != "script" || h.Reason != "migration" || h.Labels["run"] != "7" {
		t.Errorf("holder: %+v", h)
	}

	refused := a.want(423, "POST /v1/locks/accounts/42", "")
	if refused.text("owner") != "script" || refused.text("token") != info.Holders[0].Token.String() || refused.text("ahead") != "1" {
		t.Errorf("refusal: %s", refused.body)
	}
	awaitClaims(t, c, "accounts/42", 1)

	if r := a.want(200, "PUT /v1/locks/accounts/42?ttl=7200", "", held); r.text("ttl") != "7200" {
		t.Errorf("renewal: %s", r.body)
	}
	a.write(204, "PUT /v1/kv/accounts/42?key=k", "v", held)

	a.want(204, "DELETE /v1/locks/accounts/42", "", held)
	a.want(409, "DELETE /v1/locks/accounts/42", "", held)
	a.want(409, "PUT /v1/locks/accounts/42", "", held)

	if l, err := c.TryLock(t.Context(), "accounts/42"); err != nil {
		t.Errorf("after the release: %v", err)
	} else {
		ofProcess := "Fencing-Token: " + l.Sequencer().String()
		a.want(400, "PUT /v1/locks/accounts/42", "", ofProcess) // a 409 would say that it has lost the lock
		a.want(400, "DELETE /v1/locks/accounts/42", "", ofProcess)
		a.want(409, "GET /v1/kv/accounts/42?key=k", "", held)
	}
}

// A hold whose session has a name keeps its place in the queue from request to request, if it waits.
func TestWaitFromPollToPoll(t *testing.T) {
	cluster := startMember(t)
	a, b := startGateway(t, cluster.Endpoints()...), startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints(), Owner: "go"})
	l, err := c.Lock(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}

	if r := a.want(423, "POST /v1/locks/a?session=hold-first&wait=1", ""); r.text("ahead") != "1" || r.text("owner") != "go" {
		t.Errorf("refusal: %s", r.body)
	}
	first := awaitClaims(t, c, "a", 2).Waiters[0]
	a.want(423, "POST /v1/locks/a?session=hold-tries", "") // leaves nothing
	a.want(423, "POST /v1/locks/a?session=hold-second&wait=1", "")
	if r := b.want(423, "POST /v1/locks/a?session=hold-second", ""); r.text("ahead") != "2" {
		t.Errorf("at another member: %s", r.body)
	}

	second := a.sendAsync(t.Context(), "POST /v1/locks/a?session=hold-second&wait=60")
	got := b.sendAsync(t.Context(), "POST /v1/locks/a?session=hold-first&wait=60")
	twin := b.sendAsync(t.Context(), "POST /v1/locks/a?session=hold-first&wait=60")
	if err := l.Unlock(context.Background()); err != nil {
		t.Fatal(err)
	}

	r := awaitReply(t, got)
	if r.status != 200 || r.text("token") != first.Token.String() {
		t.Fatalf("got %d %s, want the claim of the first request", r.status, r.body)
	}
	if r := awaitReply(t, twin); r.status != 200 || r.text("token") != first.Token.String() {
		t.Errorf("a copy of the request: got %d %s", r.status, r.body)
	}

	a.want(204, "DELETE /v1/locks/a?session=hold-first", "")
	if r := awaitReply(t, second); r.status != 200 {
		t.Errorf("got %d %s", r.status, r.body)
	}
	a.want(204, "DELETE /v1/locks/a?session=hold-second", "")
	a.want(204, "DELETE /v1/locks/a?session=hold-second", "") // it is safe to repeat
	awaitClaims(t, c, "a", 0)
}

// The name of a hold's session is enough to release it, in whatever mode it was taken.
func TestReleaseByNameNeedsNoMode(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	for _, mode := range []string{"shared=false", "shared=true", "limit=2"} {
		held := a.take("a", "ttl=60&session=hold-x&"+mode)
		a.want(204, "DELETE /v1/locks/a?session=hold-x", "")
		a.want(409, "GET /v1/verify/a", "", held)
	}
}

// Nothing remembers a hold that has ended, so a duplicate that arrives after the release counts as a new request.
// It neither disturbs the next holder nor revives the old token, and what it takes ends with its TTL.
func TestDuplicateOfAReleasedHold(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	ann := startAPIInMember(t, members).as("ann")

	const lock, query = "/v1/locks/ann/a", "ttl=2&session=hold-x"
	first := ann.take("ann/a", query)
	ann.want(204, "DELETE "+lock+"?session=hold-x", "")

	next := ann.take("ann/a", "ttl=60")
	ann.want(423, "POST "+lock+"?"+query, "")
	ann.want(204, "DELETE "+lock+"?session=hold-x", "")
	ann.want(200, "PUT "+lock, "", next)
	ann.want(204, "DELETE "+lock, "", next)

	ann.take("ann/a", query)
	ann.write(409, "PUT /v1/kv/ann/a?key=k", "v", first)
	ann.take("ann/a", "wait=30")
}

// If a canceled wait ended with a 503, curl would retry it, and take a lock that nobody releases.
func TestCanceledWaitIsNotRetried(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	held := a.take("a", "ttl=60")
	waiting := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&ttl=60&session=hold-x")
	awaitClaims(t, c, "a", 2)

	a.want(204, "DELETE /v1/locks/a?session=hold-x", "")
	a.want(204, "DELETE /v1/locks/a", "", held)
	if r := awaitReply(t, waiting); r.status != 409 {
		t.Errorf("got %d %s, want 409", r.status, r.body)
	}
}

// A caller that disconnects while it waits leaves no claim, unless it has named its session.
func TestCallerGoesAway(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	held := a.take("a", "ttl=60")

	ctx, cancel := context.WithCancel(t.Context())
	got := a.sendAsync(ctx, "POST /v1/locks/a?wait=60")
	awaitClaims(t, c, "a", 2)

	cancel()
	awaitReply(t, got)
	awaitClaims(t, c, "a", 1)
	a.want(204, "DELETE /v1/locks/a", "", held)
}

// Shared locks and permits can be held at the same time, and fences refuse their
// sequencers.
func TestSharedLocksAndSemaphores(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)

	first, second := a.take("a", "shared=true&ttl=60"), a.take("a", "shared=true&ttl=60")
	if r := a.want(423, "POST /v1/locks/a", ""); r.text("ahead") != "2" {
		t.Errorf("refusal of an exclusive lock: %s", r.body)
	}

	writer := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=60")
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	awaitClaims(t, c, "a", 3)
	a.want(423, "POST /v1/locks/a?shared=true", "") // an exclusive claim waits
	a.write(400, "PUT /v1/kv/a?key=k", "v", first)
	a.want(200, "PUT /v1/locks/a?ttl=120", "", first)

	a.want(204, "DELETE /v1/locks/a", "", first)
	a.want(409, "PUT /v1/locks/a", "", first)
	a.want(204, "DELETE /v1/locks/a", "", second)
	if r := awaitReply(t, writer); r.status != 200 {
		t.Errorf("the writer got %d %s", r.status, r.body)
	}

	permit := a.take("s", "limit=2&session=hold-one")
	a.take("s", "limit=2&session=hold-two")
	a.want(409, "POST /v1/locks/s?limit=3", "")
	if r := a.want(423, "POST /v1/locks/s?limit=2", ""); r.text("ahead") != "2" {
		t.Errorf("refusal of a permit: %s", r.body)
	}

	third := a.sendAsync(t.Context(), "POST /v1/locks/s?limit=2&wait=60&session=hold-three")
	for !strings.Contains(a.want(200, "GET /v1/locks/s?semaphore=true", "").body, `"waiters":[{`) {
	}
	a.want(200, "PUT /v1/locks/s", "", permit)
	a.want(204, "DELETE /v1/locks/s?limit=2&session=hold-two", "")
	if r := awaitReply(t, third); r.status != 200 || !strings.HasSuffix(r.text("sequencer"), "/permit") {
		t.Errorf("the next one got %d %s", r.status, r.body)
	}

	a.want(200, "POST /v1/locks/s", "") // the lock of the same name is independent
}

// A member that stops sends its waiters to another one, where they keep their place in
// the queue.
func TestMemberStopsWhileOthersWait(t *testing.T) {
	cluster := startMember(t)
	a, b := startGateway(t, cluster.Endpoints()...), startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	held := b.take("a", "ttl=60")
	waiting := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&ttl=60&session=hold-x")
	place := awaitClaims(t, c, "a", 2).Waiters[0].Token.String()

	if err := a.handler.Close(); err != nil {
		t.Fatal(err)
	}
	if r := awaitReply(t, waiting); r.status != 503 || r.header.Get("Retry-After") == "" {
		t.Errorf("the waiter got %d %s", r.status, r.body)
	}
	a.want(503, "GET /v1/locks/a", "")

	waiting = b.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&ttl=60&session=hold-x")
	b.want(204, "DELETE /v1/locks/a", "", held)
	if r := awaitReply(t, waiting); r.status != 200 || r.text("token") != place {
		t.Errorf("at the other member: got %d %s, want token %s", r.status, r.body, place)
	}
}

// Renewals race a release, and requests with the same session race each other. No caller may
// get a 200 for a lock that another one holds, and no claim may be left.
func TestRequestsThatRace(t *testing.T) {
	cluster := startMember(t)
	a, b := startGateway(t, cluster.Endpoints()...), startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})

	for i := range 10 {
		one := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&session=hold-x")
		two := b.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&session=hold-x")
		first, second := awaitReply(t, one), awaitReply(t, two)
		if first.status != 200 || second.status != 200 || first.text("token") != second.text("token") {
			t.Fatalf("two requests with one session: %s and %s", first.body, second.body)
		}

		held := "Fencing-Token: " + first.header.Get("Fencing-Token")
		var renewals []<-chan reply
		for ttl := range 4 {
			renewals = append(renewals, a.sendAsync(t.Context(), fmt.Sprintf("PUT /v1/locks/a?ttl=%d", 60+ttl), held, numbered(1+ttl)))
		}
		if i%2 == 0 {
			awaitReply(t, renewals[0])
		}

		b.want(204, "DELETE /v1/locks/a", "", held)
		for _, renewal := range renewals[i%2^1:] {
			if r := awaitReply(t, renewal); r.status != 200 && r.status != 409 && r.status != 412 {
				t.Errorf("a renewal beside the release: %d %s", r.status, r.body)
			}
		}
		awaitClaims(t, c, "a", 0)
	}
}

// The cost of a waiting request and of a hand-over must not depend on the number of
// waiters.
func TestRequestsOfWaiters(t *testing.T) {
	const waiters = 200
	cluster := startMember(t)
	sent := &sentMessages{}
	a := startGatewayFor(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: []grpc.DialOption{grpc.WithStatsHandler(sent)}})
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	held := a.take("a", "ttl=60")

	before := sent.n.Load()
	got := make([]<-chan reply, waiters)
	for i := range got {
		got[i] = a.sendAsync(t.Context(), fmt.Sprintf("POST /v1/locks/a?ttl=60&wait=60&session=hold-%d", i))
		if i == waiters/2 { // macOS refuses connections when 128 wait to be accepted
			awaitClaims(t, c, "a", 1+i+1)
		}
	}
	first := awaitClaims(t, c, "a", 1+waiters).Waiters[0]

	// Each waiter looks for its claim, gets a lease, puts the claim, reads the queue, watches, and reads once more.
	const each = 6
	require.Eventually(t, time.Minute, 10*time.Millisecond, "all waiters watch", func() bool {
		return sent.n.Load()-before >= each*waiters
	})
	if n := sent.n.Load() - before; n > 2*each*waiters { // on a busy machine, the first waiters renew their leases meanwhile
		t.Errorf("%d waiters made %d requests, want about %d each", waiters, n, each)
	}

	before = sent.n.Load()
	a.want(204, "DELETE /v1/locks/a", "", held)
	cases := make([]reflect.SelectCase, waiters)
	for i := range got {
		cases[i] = reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(got[i])}
	}
	_, next, _ := reflect.Select(cases)

	if r := next.Interface().(reply); r.status != 200 || r.text("token") != first.Token.String() {
		t.Errorf("the next one got %d %s, want token %v", r.status, r.body, first.Token)
	}
	if n := sent.n.Load() - before; n > waiters/2 { // the last waiters may still have been renewing their leases
		t.Errorf("a hand-over made %d requests, want a few", n)
	}
}

// sentMessages counts the messages sent to the members.
type sentMessages struct{ n atomic.Int64 }

func (s *sentMessages) HandleRPC(_ context.Context, r stats.RPCStats) {
	if _, ok := r.(*stats.OutPayload); ok {
		s.n.Add(1)
	}
}
func (*sentMessages) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*sentMessages) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*sentMessages) HandleConn(context.Context, stats.ConnStats)                       {}

// A gateway tells its waiters of a grant although the member that it watches hangs.
func TestMemberHangsWhileOthersWait(t *testing.T) {
	cluster := startMember(t)
	proxies := []*netfault.Proxy{netfault.New(t, cluster.Endpoint(0)), netfault.New(t, cluster.Endpoint(0))}
	a, direct := startGateway(t, proxies[0].Addr(), proxies[1].Addr()), startGateway(t, cluster.Endpoints()...)
	c := newClient(t, client.Config{Endpoints: cluster.Endpoints()})
	a.want(200, "GET /v1/locks", "")
	for _, proxy := range proxies { // the API prefers one of them
		if err := proxy.AwaitConnections(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
	}

	for _, proxy := range proxies {
		held := direct.take("a", "ttl=60")
		waiting := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=60&ttl=60&session=hold-x")
		awaitClaims(t, c, "a", 2)

		proxy.Stall()
		direct.want(204, "DELETE /v1/locks/a", "", held)
		if r := awaitReply(t, waiting); r.status != 200 {
			t.Errorf("the waiter got %d %s", r.status, r.body)
		}

		proxy.Pass()
		direct.want(204, "DELETE /v1/locks/a?session=hold-x", "")
	}
}

// Renewals reach another member if one hangs.
func TestMemberHangs(t *testing.T) {
	cluster := startMember(t)
	proxies := []*netfault.Proxy{netfault.New(t, cluster.Endpoint(0)), netfault.New(t, cluster.Endpoint(0))}
	a := startGateway(t, proxies[0].Addr(), proxies[1].Addr())
	held := a.take("a", "ttl=60")
	for _, proxy := range proxies { // the client prefers one of them
		if err := proxy.AwaitConnections(t.Context(), 1); err != nil {
			t.Fatal(err)
		}
	}

	for _, proxy := range proxies {
		a.want(200, "PUT /v1/locks/a", "", held)
		proxy.Stall()
		a.want(200, "PUT /v1/locks/a", "", held)
		proxy.Pass()
	}
}

// However a wait ends, the next request can use its slot in the quota.
func TestEndedWaitsFreeTheirSlots(t *testing.T) {
	t.Parallel()
	members := startMember(t)
	c := newClient(t, client.Config{Endpoints: members.Endpoints()})
	a := startAPIInMember(t, members)
	a.handler.SetMaxWaiting(1)

	a.take("a", "ttl=60&wait=60")
	for range 2 {
		a.want(423, "POST /v1/locks/a?wait=0.05", "")
	}

	a.take("b", "ttl=60")
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	abandoned := a.sendAsync(ctx, "POST /v1/locks/b?wait=60")
	awaitClaims(t, c, "b", 2)
	a.want(429, "POST /v1/locks/b?wait=0.05", "")

	hangUp()
	awaitReply(t, abandoned)
	require.Eventually(t, require.Timeout, 50*time.Millisecond, "the slot of the abandoned wait is free", func() bool {
		return a.send("POST /v1/locks/b?wait=0.05", "").status == 423
	})
}
