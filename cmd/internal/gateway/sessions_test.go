package gateway_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// session is the ID of a session.
type session string

func (a api) openSession(query string) session {
	a.t.Helper()
	return session(a.want(200, "POST /v1/sessions?"+query, "").header.Get("Session"))
}

func (s session) path() string { return "/v1/sessions/" + string(s) }

// request returns the query of a request in the session.
func (s session) request(n int) string { return fmt.Sprintf("session=%s&request=%d", s, n) }

// wantClaims renews a session, and checks that it lists the sequencers in the given headers.
func (a api) wantClaims(s session, headers ...string) {
	a.t.Helper()
	var r reply
	var renewal struct{ Claims []string }
	require.Eventually(a.t, require.Timeout, time.Millisecond, "a renewal is fast enough to list the claims", func() bool {
		r = a.want(200, "PUT "+s.path(), "")
		require.NoError(a.t, json.Unmarshal([]byte(r.body), &renewal))
		return renewal.Claims != nil
	})

	var want []string
	for _, header := range headers {
		want = append(want, strings.TrimPrefix(header, "Fencing-Token: "))
	}
	slices.Sort(want)
	slices.Sort(renewal.Claims)
	if !slices.Equal(renewal.Claims, want) {
		a.t.Errorf("renewal: got %s, want the claims %q", r.body, want)
	}
}

// breakLock breaks the claim whose sequencer is in a header.
func (a api) breakLock(header string) {
	a.t.Helper()
	id, err := remote.ParseID(strings.TrimPrefix(header, "Fencing-Token: "))
	require.NoError(a.t, err)
	a.want(200, fmt.Sprintf("POST /v1/break/%s?token=%v&semaphore=%t&reason=stuck", id.Lock, id.Token, id.Mode == keys.Permit), "")
}

func TestRenewalListsClaims(t *testing.T) {
	members := startMember(t)
	a := startAPIInMember(t, members)
	s := a.openSession("ttl=60")
	a.wantClaims(s)

	// Somebody else attaches a claim to the session's lease.
	lease, err := strconv.ParseInt(string(s), 16, 64)
	require.NoError(t, err)
	_, err = members.Client(t).Put(t.Context(), "fencelock/lock/foreign/@/1-0", "", clientv3.WithLease(clientv3.LeaseID(lease)))
	require.NoError(t, err)
	a.take("other", a.openSession("ttl=60").request(1))

	held := []string{a.take("a", s.request(1)), a.take("b", s.request(2)+"&shared=true"), a.take("b", s.request(3)+"&limit=2")}
	for n := 4; n < 140; n++ { // more claims than there are deduplication slots, and more than one transaction can read
		held = append(held, a.take(fmt.Sprint("many/", n), s.request(n)))
	}
	a.wantClaims(s, held...)

	a.breakLock(held[0])
	a.want(204, "DELETE /v1/locks/b?"+s.request(2), "")
	a.wantClaims(s, held[2:]...)
}

func TestReleaseSaysWhetherTheLockWasHeld(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	for _, mode := range []string{"", "&shared=true", "&limit=2"} {
		for _, overtaken := range []bool{false, true} {
			s := a.openSession("ttl=60")
			first, second := s.request(1)+mode, s.request(2)+mode
			held, broken := a.take("a", first), a.take("b", second)
			if overtaken {
				a.want(204, "DELETE /v1/locks/c?"+s.request(1+128), "")
				a.want(204, "DELETE /v1/locks/c?"+s.request(2+128), "")
			}
			a.breakLock(broken)

			for range 2 {
				a.want(204, "DELETE /v1/locks/a?"+first, "", held)
				if r := a.want(409, "DELETE /v1/locks/b?"+second, "", broken); !strings.Contains(r.text("break"), "stuck") {
					t.Errorf("got %s, want the reason for the break", r.body)
				}
			}

			a.want(409, "GET /v1/verify/a", "", held)
			a.want(204, "DELETE /v1/locks/b?"+second, "")
			a.want(204, "DELETE "+s.path(), "")
			a.want(410, "DELETE /v1/locks/a?"+first, "", held)
		}
	}
}

func TestWaitTakesFractions(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	a.take("a", "ttl=60")

	began := time.Now()
	a.want(423, "POST /v1/locks/a?wait=0.2", "")
	if took := time.Since(began); took < 200*time.Millisecond {
		t.Errorf("waited for %v, want 200ms", took)
	}

	a.want(400, "POST /v1/locks/a?wait=NaN", "")
	a.want(422, "POST /v1/locks/a?wait=-0.2", "")
}

func TestSessionOnAnyMember(t *testing.T) {
	members := startMember(t)
	a, b := startAPIInMember(t, members), startGateway(t, members.Endpoints()...)
	s := a.openSession("ttl=60")
	held := b.take("a", s.request(1))
	if again := a.take("a", s.request(1)); again != held {
		t.Errorf("a retry got %s, want %s", again, held)
	}

	a.write(204, "PUT /v1/kv/a?key=k", "v", held)
	if r := a.want(400, "PUT /v1/locks/a?ttl=5", "", held); !strings.Contains(r.text("detail"), "renew the session") {
		t.Errorf("a renewal of the lock: got %s, want the advice to renew the session", r.body)
	}

	a.want(400, "DELETE /v1/locks/a", "", held)
	a.want(204, "DELETE /v1/locks/a?"+s.request(1), "", held)
	b.want(409, "GET /v1/verify/a", "", held)
	if r := b.want(200, "PUT "+s.path(), ""); r.text("ttl") != "60" {
		t.Errorf("renewal: got %s, want a ttl of 60", r.body)
	}

	a.take("a", s.request(2)+"&shared=true")
	a.take("a", s.request(3)+"&shared=true")
	a.want(409, "POST /v1/locks/a?"+s.request(2), "") // in another mode
	permit := a.take("s", s.request(4)+"&limit=1")
	a.want(423, "POST /v1/locks/s?limit=1&"+s.request(5), "")
	a.want(409, "POST /v1/locks/s?limit=2&"+s.request(6), "")
	a.want(204, "DELETE /v1/locks/s?limit=1&"+s.request(4), "", permit)
	a.take("s", s.request(7)+"&limit=1")

	b.want(204, "DELETE "+s.path(), "")
	for _, what := range []string{"PUT " + s.path(), "DELETE " + s.path(), "POST /v1/locks/a?" + s.request(8)} {
		a.want(410, what, "")
	}
	a.take("a", "")
	a.take("s", "limit=1")
}

func TestSessionParameters(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	s := a.openSession("")
	for _, query := range []string{
		"request=1", "session=" + string(s), "session=x&request=1",
		"session=hold-x&request=1", "session=hold-", s.request(1) + "&ttl=5", s.request(1) + "&reason=x",
	} {
		a.want(400, "POST /v1/locks/a?"+query, "")
	}

	a.want(422, "POST /v1/locks/a?"+s.request(0), "")
	a.want(400, "POST /v1/sessions?prefix=a//", "")
	a.want(400, "PUT /v1/sessions/1.Ly8", "")
	a.want(200, "PUT "+a.openSession("prefix=%C3%A9%20%3F/").path(), "")
}

func TestSessionRequestsAreUsedOnce(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	s := a.openSession("ttl=60")

	a.want(204, "DELETE /v1/locks/a?"+s.request(5), "", a.take("a", s.request(5)))
	a.want(204, "DELETE /v1/locks/a?"+s.request(4), "") // before it has arrived
	held := a.take("a", s.request(3))
	a.want(423, "POST /v1/locks/a?"+s.request(2), "")

	a.want(204, "DELETE /v1/locks/b?"+s.request(1+128), "")
	a.take("b", s.request(3+128))
	if again := a.take("a", s.request(3)); again != held {
		t.Errorf("a retry that was overtaken got %s, want %s", again, held)
	}
	a.want(204, "DELETE /v1/locks/a?"+s.request(3), "")

	for _, n := range []int{1, 2, 3, 4, 5, 1 + 128} {
		if r := a.want(409, "POST /v1/locks/a?"+s.request(n), ""); !strings.Contains(r.text("detail"), "new number") {
			t.Errorf("request %d: got %s, want it to ask for a new number", n, r.body)
		}
	}

	held = a.take("a", s.request(3+256))
	a.want(204, "DELETE /v1/locks/a?"+s.request(3), "") // late, and its key is in use again
	a.want(204, "GET /v1/verify/a", "", held)
}

func TestSessionWaiterKeepsItsPlace(t *testing.T) {
	members := startMember(t)
	a := startAPIInMember(t, members)
	c := newClient(t, client.Config{Endpoints: members.Endpoints()})
	s := a.openSession("ttl=60")
	held := a.take("a", s.request(1))
	a.want(423, "POST /v1/locks/a?wait=1&"+s.request(1+128), "")
	a.want(423, "POST /v1/locks/a?"+s.request(1+128), "")

	a.handler.SetMaxWaiting(0)
	a.want(429, "POST /v1/locks/a?wait=20&"+s.request(2), "")
	a.handler.SetMaxWaiting(10)
	second := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=20&"+s.request(2))
	awaitClaims(t, c, "a", 3)

	a.want(204, "DELETE /v1/locks/a?"+s.request(1), "", held)
	a.take("a", s.request(1+128))
	a.want(204, "DELETE /v1/locks/a?"+s.request(1+128), "")
	if r := awaitReply(t, second); r.status != 200 {
		t.Errorf("the second waiter: got %d %s, want 200", r.status, r.body)
	}
}

// A member guesses from a request's number whether its slot exists. A wrong guess only takes longer.
func TestDedupSlotsThatAreNotAsExpected(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	s := a.openSession("ttl=60")
	a.want(204, "DELETE /v1/locks/a?"+s.request(1+1280), "", a.take("a", s.request(1+1280)))
	a.want(409, "POST /v1/locks/a?"+s.request(1), "")
	a.want(409, "POST /v1/locks/a?"+s.request(1+1280), "")
	a.take("a", s.request(1+2560))
}

func TestSessionBelongsToItsUser(t *testing.T) {
	members := startMember(t)
	ann := startAPIInMember(t, members)
	enableUsers(t, members)
	ann.user, ann.password = "ann", "secret"
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"}).Etcd()
	do := func(_ any, err error) { require.NoError(t, err) }
	do(root.UserAdd(t.Context(), "bob", "secret"))
	do(root.UserGrantRole(t.Context(), "bob", "ann"))
	bob := ann
	bob.user = "bob"

	ann.want(403, "POST /v1/sessions", "")
	s := ann.openSession("ttl=60&prefix=ann/")
	held := ann.take("ann/a", s.request(1))
	ann.want(403, "POST /v1/locks/other?"+s.request(2), "")
	ann.wantClaims(s, held)

	for _, what := range []string{
		"PUT " + s.path(), "DELETE " + s.path(), "POST /v1/locks/ann/b?" + s.request(2), "DELETE /v1/locks/ann/a?" + s.request(1),
	} {
		bob.want(410, what, "")
	}
	bob.want(400, "PUT /v1/locks/ann/a", "", held)
	ann.want(204, "DELETE /v1/locks/ann/a?"+s.request(1), "", held)
	ann.want(200, "PUT "+s.path(), "")

	bobs := bob.openSession("ttl=60&prefix=ann/")
	do(root.UserRevokeRole(t.Context(), "bob", "ann"))
	bob.want(403, "PUT "+bobs.path(), "")

	space, _ := keys.NewSpace("")
	for _, r := range space.LockRanges("ann/") {
		do(root.RoleGrantPermission(t.Context(), "ann", r.From, r.To, clientv3.PermissionType(clientv3.PermRead)))
	}
	ann.want(403, "PUT "+s.path(), "")
}

// Users who choose the same name for the session of a hold get different claims.
func TestHoldBelongsToItsUser(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	ann := startAPIInMember(t, members).as("ann")
	root := ann.as("root")

	held := ann.take("ann/a", "ttl=60&session=hold-x")
	root.want(423, "POST /v1/locks/ann/a?session=hold-x", "")
	root.want(204, "DELETE /v1/locks/ann/a?session=hold-x", "")

	ann.want(200, "PUT /v1/locks/ann/a?ttl=7200", "", held) // the name outlasts the first lease
	if again := ann.take("ann/a", "ttl=60&session=hold-x"); again != held {
		t.Errorf("a retry got %s, want %s", again, held)
	}
	ann.want(204, "DELETE /v1/locks/ann/a?session=hold-x", "")
	ann.want(409, "GET /v1/verify/ann/a", "", held)
}

// A release by name looks among the permits too, which a role need not cover.
func TestReleaseByNameNeedsNoRightToSemaphores(t *testing.T) {
	members := startMember(t)
	enableUsers(t, members)
	root := newClient(t, client.Config{Endpoints: members.Endpoints(), Username: "root", Password: "secret"}).Etcd()
	space, _ := keys.NewSpace("")
	for _, r := range space.LockRanges("locks/") {
		_, err := root.RoleGrantPermission(t.Context(), "ann", r.From, r.To, clientv3.PermissionType(clientv3.PermReadWrite))
		require.NoError(t, err)
	}

	ann := startAPIInMember(t, members).as("ann")
	held := ann.take("locks/a", "ttl=60&session=hold-x")
	ann.want(204, "DELETE /v1/locks/locks/a?session=hold-x", "")
	ann.want(409, "GET /v1/verify/locks/a", "", held)

	ann.want(403, "DELETE /v1/locks/locks/a?session=hold-x&limit=2", "")
	ann.want(403, "DELETE /v1/locks/other?session=hold-x", "")
}

// The first session's seal is within the reader's prefix, and the second one's is not.
func TestEventsOfASession(t *testing.T) {
	for _, prefix := range []string{"in/", "out/"} {
		a := startAPIInMember(t, startMember(t))
		events := a.events("in/")
		want := func(kind, lock string) {
			t.Helper()
			events.awaitLine(fmt.Sprintf(`"kind":%q,"lock":%q`, kind, lock))
		}

		s := a.openSession("ttl=60&prefix=" + prefix)
		held := a.take("in/a", s.request(1))
		a.want(423, "POST /v1/locks/in/a?"+s.request(2), "")
		a.want(204, "DELETE /v1/locks/in/a?"+s.request(1), "", held)
		want("released", "in/a")

		_, token, _ := strings.Cut(a.take("in/b", s.request(3)), "#")
		a.want(200, "POST /v1/break/in/b?token="+token, "")
		want("broken", "in/b")
		a.want(409, "POST /v1/locks/in/b?"+s.request(3), "")

		a.take("in/c", s.request(4))
		a.want(204, "DELETE "+s.path(), "")
		want("released", "in/c")

		s = a.openSession("ttl=2&prefix=" + prefix)
		a.take("in/d", s.request(1))
		want("expired", "in/d")
		a.want(410, "PUT "+s.path(), "")
	}
}

func TestOneRenewalKeepsAllLocks(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	s := a.openSession("ttl=2")
	renew := func() { a.want(200, "PUT "+s.path(), "") } // also between the steps, whose commits add up on a slow disk
	first, second := a.take("a", s.request(1)), a.take("b", s.request(2))
	renew()

	a.take("clock", "ttl=3")
	require.Eventually(t, require.Timeout, 100*time.Millisecond, "a lock with a longer TTL has expired", func() bool {
		renew()
		return a.send("POST /v1/locks/clock", "").status == 200
	})

	renew()
	a.want(204, "GET /v1/verify/a", "", first)
	a.want(204, "GET /v1/verify/b", "", second)
}

func TestSessionInAFullStore(t *testing.T) {
	member := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.Quota = 4 << 20 }})
	a := startGateway(t, member.Endpoints()...)
	s := a.openSession("ttl=60")
	held := a.take("a", s.request(1))
	kept := a.take("b", s.request(2))
	broken := a.take("c", s.request(3))

	for i, last := 0, a.send("GET /v1/kv/a?key=k", "", held); i == 0 || last.status == 204; i++ {
		last = a.send(fmt.Sprintf("PUT /v1/kv/a?key=%d", i), strings.Repeat("x", 512<<10), held, revisionIn(last))
	}

	a.want(507, "POST /v1/sessions", "")
	a.want(507, "POST /v1/locks/d?"+s.request(4), "")
	a.want(507, "DELETE /v1/locks/d?"+s.request(4), "") // its number cannot be used up

	a.want(200, "PUT "+s.path(), "")
	a.want(204, "DELETE /v1/locks/a?"+s.request(1), "", held)
	a.breakLock(broken)
	a.want(409, "DELETE /v1/locks/c?"+s.request(3), "", broken)
	a.wantClaims(s, kept)

	a.want(204, "DELETE "+s.path(), "")
	if r := a.want(200, "GET /v1/locks", ""); strings.Contains(r.body, "holders") {
		t.Errorf("got %s, want no locks", r.body)
	}
}

func TestVerify(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	s := a.openSession("ttl=60")
	for i, query := range []string{"", "&shared=true", "&limit=2"} {
		held := a.take("a", s.request(i+1)+query)
		a.want(204, "GET /v1/verify/a", "", held)
		a.want(204, "DELETE /v1/locks/a?"+s.request(i+1)+query, "")
		a.want(409, "GET /v1/verify/a", "", held)
	}

	held := a.take("a", "ttl=60")
	a.want(204, "GET /v1/verify/a", "", held)
	a.want(409, "GET /v1/verify/a", "", held+"/shared")

	_, token, _ := strings.Cut(held, "#")
	a.want(200, "POST /v1/break/a?token="+token, "")
	a.want(409, "GET /v1/verify/a", "", held)
	a.want(428, "GET /v1/verify/a", "")
}

// A waiter whose request was canceled, or whose session has ended, must not be told that it keeps its place.
func TestWaitersWhoseRequestOrSessionHasEnded(t *testing.T) {
	members := startMember(t)
	a := startAPIInMember(t, members)
	c := newClient(t, client.Config{Endpoints: members.Endpoints()})
	a.take("a", "ttl=60")
	s, ended := a.openSession("ttl=60"), a.openSession("ttl=60")
	canceled := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=5&"+s.request(1))
	orphaned := a.sendAsync(t.Context(), "POST /v1/locks/a?wait=5&"+ended.request(1))
	awaitClaims(t, c, "a", 3)

	a.want(204, "DELETE /v1/locks/a?"+s.request(1), "")
	a.want(204, "DELETE "+ended.path(), "")

	if r := awaitReply(t, canceled); r.status != 409 {
		t.Errorf("the canceled request: got %d %s, want 409", r.status, r.body)
	}
	// A session releases its claims before it ends, and the waiter may look in between.
	if r := awaitReply(t, orphaned); r.status != 410 && r.status != 409 {
		t.Errorf("the request whose session has ended: got %d %s, want 410 or 409", r.status, r.body)
	}
	a.want(410, "POST /v1/locks/a?wait=5&"+ended.request(1), "")
}
