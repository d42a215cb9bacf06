package etcdinternals

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/apply"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/test/require"
)

type request = pb.InternalRaftRequest

// entry is a request of a user, who logged in age revisions of the users and roles ago.
type entry struct {
	user    string
	age     int64
	request *request
}

// twins are two servers that apply the same entries: a plain etcd, and one that checks leases once.
type twins struct {
	t              *testing.T
	plain, changed *etcdserver.EtcdServer
	theirs, ours   apply.UberApplier
	checked        *checkedLeases
}

// newTwins returns servers with authentication, where the users a and b may write the keys that begin with their names.
func newTwins(t *testing.T) *twins {
	w := &twins{t: t}
	w.plain, _ = startEtcd(t)
	w.changed, _ = startEtcd(t)
	w.theirs = w.plain.NewUberApplier()
	w.ours = w.changed.NewUberApplier()
	w.checked = checkLeasesOnce(w.changed, w.ours)

	for _, name := range []string{"root", "a", "b"} {
		w.must("root", enroll(name)...)
	}
	w.must("root", enableAuth())
	return w
}

// apply returns the outcome of an entry, and fails the test unless it is the same on both servers.
func (w *twins) apply(e entry) error {
	w.t.Helper()
	revision := int64(w.plain.AuthStore().Revision()) - e.age
	e.request.Header = &pb.RequestHeader{Username: e.user, AuthRevision: uint64(revision)}
	outcome := func(applier apply.UberApplier) error {
		wrapped := &apply.InternalRaftRequestWrapper{InternalRaftRequest: proto.CloneOf(e.request)}
		return applier.Apply(wrapped, membership.ApplyBoth).Err
	}

	got, want := outcome(w.ours), outcome(w.theirs)
	if !errors.Is(got, want) || w.changed.KV().Rev() != w.plain.KV().Rev() {
		w.t.Fatalf("%v: got %v at revision %d, want %v at %d",
			e.request, got, w.changed.KV().Rev(), want, w.plain.KV().Rev())
	}
	return got
}

func (w *twins) must(user string, requests ...*request) {
	w.t.Helper()
	for _, r := range requests {
		require.NoError(w.t, w.apply(entry{user: user, request: r}))
	}
}

// enroll creates a user, and a role of the same name that may write the keys with that prefix.
func enroll(name string) []*request {
	return []*request{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: name}},
		grantPrefix(name, name, authpb.Permission_READWRITE),
		grantRole(name, name),
	}
}

func grantPrefix(role, prefix string, access authpb.Permission_Type) *request {
	permission := &authpb.Permission{PermType: access, Key: []byte(prefix), RangeEnd: []byte(prefix + "~")}
	return &request{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}}
}

func revokePrefix(role, prefix string) *request {
	r := &pb.AuthRoleRevokePermissionRequest{Role: role, Key: []byte(prefix), RangeEnd: []byte(prefix + "~")}
	return &request{AuthRoleRevokePermission: r}
}

func grantRole(user, role string) *request {
	return &request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: user, Role: role}}
}

func revokeRole(user, role string) *request {
	return &request{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}}
}

func deleteRole(role string) *request {
	return &request{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: role}}
}

func enableAuth() *request  { return &request{AuthEnable: &pb.AuthEnableRequest{}} }
func disableAuth() *request { return &request{AuthDisable: &pb.AuthDisableRequest{}} }

func grantLease(id int64) *request {
	return &request{LeaseGrant: &pb.LeaseGrantRequest{ID: id, TTL: 600}}
}
func revokeLease(id int64) *request { return &request{LeaseRevoke: &pb.LeaseRevokeRequest{ID: id}} }

func put(key string, lease int64) *request {
	return &request{Put: &pb.PutRequest{Key: []byte(key), Lease: lease}}
}

// User a has been checked against a lease with the key b1, and then may no longer write all of its keys.
func TestRecordEndsWithThePermission(t *testing.T) {
	readOnly, readWrite := authpb.Permission_READ, authpb.Permission_READWRITE
	for name, change := range map[string][]*request{
		"permission revoked":   {revokePrefix("b", "b")},
		"permission read-only": {grantPrefix("b", "b", readOnly)},
		"permission narrowed":  {grantPrefix("b", "b2", readWrite), revokePrefix("b", "b")},
		"role revoked":         {revokeRole("a", "b")},
		"role deleted":         {deleteRole("b")},
		"foreign key":          {put("c", 1)},
		"lease granted again":  {revokeLease(1), grantLease(1), put("c", 1)},
		"key put while open":   {disableAuth(), put("c", 1), enableAuth()},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newTwins(t)
			w.must("root", grantRole("a", "b"))
			w.must("a", grantLease(1), put("b1", 1), put("a1", 1))
			if got := w.checked.records[1].Username; got != "a" {
				t.Fatalf("got a record for the user %q, want a", got)
			}

			w.must("root", change...)
			for _, r := range []*request{put("a2", 1), revokeLease(1)} {
				if err := w.apply(entry{user: "a", request: r}); !errors.Is(err, auth.ErrPermissionDenied) {
					t.Errorf("%v: got %v, want %v", r, err, auth.ErrPermissionDenied)
				}
			}

			w.must("root", grantPrefix("a", "b", readWrite), grantPrefix("a", "c", readWrite))
			w.must("a", put("a2", 1), revokeLease(1))
		})
	}
}

// A server with records and one without agree on every entry, whatever happens to the users and roles in between.
func TestCheckingLeasesOnceChangesNoDecision(t *testing.T) {
	w := newTwins(t)
	random := randomEntries{rand.New(rand.NewPCG(1, 2))}

	outcomes := map[error]int{}
	for range 2000 {
		for _, r := range random.change() {
			_ = w.apply(entry{user: "root", request: r}) // a change may fail, as long as it does so on both servers
		}
		for range 15 {
			outcomes[w.apply(random.use())]++
		}
	}

	t.Log(outcomes)
	for _, outcome := range []error{nil, auth.ErrPermissionDenied, auth.ErrAuthOldRevision} {
		if outcomes[outcome] < 1000 {
			t.Errorf("got the outcome %v for %d entries, want at least 1,000", outcome, outcomes[outcome])
		}
	}
}

// randomEntries draws from few users, keys and leases, so that its entries often meet.
type randomEntries struct{ *rand.Rand }

func (r randomEntries) pick(from ...string) string { return from[r.IntN(len(from))] }
func (r randomEntries) key() string                { return r.pick("a1", "a2", "b1", "b2") }

// change returns a change to the users or roles.
func (r randomEntries) change() []*request {
	name, role, prefix := r.pick("a", "b"), r.pick("a", "b", "root"), r.pick("a", "b", r.key())
	changes := [][]*request{
		enroll("a"),
		enroll("b"),
		{grantPrefix(name, prefix, authpb.Permission_READWRITE)},
		{grantPrefix(name, prefix, authpb.Permission_READ)},
		{grantPrefix(name, name+"1", authpb.Permission_READWRITE), revokePrefix(name, name)},
		{revokePrefix(name, prefix)},
		{grantRole(name, role)},
		{revokeRole(name, role)},
		{deleteRole(name)},
		{{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: name}}},
		{disableAuth()},
	}
	return changes[r.IntN(len(changes))]
}

// use returns an entry that leaves the revision of the users and roles as it is.
func (r randomEntries) use() entry {
	e := entry{user: r.pick("a", "a", "a", "b", "b", "b", "root", "")}
	switch r.IntN(10) {
	case 0:
		e.age = 1
	case 1:
		e.age = -1 // etcd accepts a login from a later revision, such as one that was signed before a restore
	}

	switch n := r.IntN(20); {
	case n < 9:
		e.request = &request{Put: r.put()}
	case n < 12:
		e.request = &request{Txn: r.nestedPuts()}
	case n < 14:
		e.request = &request{DeleteRange: &pb.DeleteRangeRequest{Key: []byte(r.key())}}
	case n < 16:
		e.request = revokeLease(1 + r.Int64N(2))
	case n < 19:
		e.request = grantLease(1 + r.Int64N(2))
	default:
		e.request = enableAuth()
	}
	return e
}

func (r randomEntries) put() *pb.PutRequest {
	lease := r.Int64N(3)
	return &pb.PutRequest{Key: []byte(r.key()), Lease: lease, IgnoreLease: lease == 0 && r.IntN(2) == 0}
}

func (r randomEntries) nestedPuts() *pb.TxnRequest {
	inner := &pb.TxnRequest{
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: r.put()}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: r.put()}}},
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}}
}

func TestRecordsOfEndedLeasesAreDropped(t *testing.T) {
	w := newTwins(t)
	const live = 10
	for id := int64(1); id <= 300; id++ {
		w.must("a", grantLease(id), put(fmt.Sprint("a", id), id))
		if id <= live {
			continue
		}

		w.must([]string{"a", "root"}[id%2], revokeLease(id)) // a lease that expires is revoked by root
		if got := len(w.checked.records); got < live || got > 2*live {
			t.Fatalf("got %d records after %d leases, want %d to %d", got, id, live, 2*live)
		}
	}
}
