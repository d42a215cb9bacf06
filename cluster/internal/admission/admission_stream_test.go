package admission_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/rawstream"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/txnstream"
)

// claimIn returns the short transaction of a session that has no seal yet. When it is repeated, its compares fail, which is not an error.
func claimIn(namespace string) txnstream.ShortTxn {
	return txnstream.ShortTxn{Seal: namespace + "/lock/a/@seal/1/0", SealValue: "NAME", Claim: namespace + "/lock/a/@/1-1"}
}

// wantRefused checks that a request on a stream gets the error that a call gets, and adds nothing to the Raft log.
func (m *member) wantRefused(what string, s *rawstream.Stream, short txnstream.ShortTxn, want error) {
	m.t.Helper()
	before := m.raftIndex()
	m.wantErr(what, s.Short(short).Err, want)
	if got := m.raftIndex() - before; got > 0 {
		m.t.Errorf("%s: got %d entries in the log, want none", what, got)
	}
}

func TestStrangerGetsNoStream(t *testing.T) {
	m := startMember(t)
	early := rawstream.Open(t, t.Context(), m.conn)
	m.wantErr("a short transaction while there are no users", early.Short(claimIn("ann")).Err, nil)

	m.withUsers()
	m.wantRefused("a short transaction on a stream from before there were users", early, claimIn("ann"), rpctypes.ErrUserEmpty)
	m.wantErr("a stream without a login", rawstream.Ask(t, t.Context(), m.conn).Refusal(), rpctypes.ErrUserEmpty)
	m.wantErr("a stream with a made-up login", rawstream.Ask(t, m.withToken("made.1"), m.conn).Refusal(), rpctypes.ErrInvalidAuthToken)
}

// Each request on a stream is checked against the rights, the password and the user of that moment.
func TestStreamFollowsItsUser(t *testing.T) {
	forBothTokens(t, func(t *testing.T, m *member) {
		auth := pb.NewAuthClient(m.conn)
		must := func(_ any, err error) { require.NoError(t, err) }
		s := rawstream.Open(t, m.ann, m.conn)
		own, foreignClaim, foreignSeal := claimIn("ann"), claimIn("ann"), claimIn("ann")
		foreignClaim.Claim, foreignSeal.Seal = claimIn("bob").Claim, claimIn("bob").Seal

		m.wantErr("her own lock", s.Short(own).Err, nil)
		m.wantRefused("another's claim", s, foreignClaim, rpctypes.ErrPermissionDenied)
		m.wantRefused("another's seal", s, foreignSeal, rpctypes.ErrPermissionDenied)
		bobs := claimIn("bob")
		m.wantErr("another's lock in the full form", s.Do(txnstream.Request{Txn: bobs.Txn()}).Err, rpctypes.ErrPermissionDenied)

		must(auth.UserRevokeRole(m.root, &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "ann"}))
		m.wantRefused("without the role", s, own, rpctypes.ErrPermissionDenied)
		must(auth.UserGrantRole(m.root, &pb.AuthUserGrantRoleRequest{User: "ann", Role: "ann"}))
		m.wantErr("with the role again", s.Short(own).Err, nil)

		must(auth.UserChangePassword(m.root, &pb.AuthUserChangePasswordRequest{Name: "ann", Password: "secret"}))
		m.wantRefused("after a change of the password", s, own, rpctypes.ErrInvalidAuthToken)

		s = rawstream.Open(t, m.logIn("ann"), m.conn)
		m.wantErr("with a new login", s.Short(own).Err, nil)

		must(auth.UserDelete(m.root, &pb.AuthUserDeleteRequest{Name: "ann"}))
		m.wantRefused("as a deleted user", s, own, rpctypes.ErrInvalidAuthToken)
		must(auth.UserAdd(m.root, &pb.AuthUserAddRequest{Name: "ann", Password: "secret"}))
		must(auth.UserGrantRole(m.root, &pb.AuthUserGrantRoleRequest{User: "ann", Role: "ann"}))
		m.wantRefused("as an earlier user of that name", s, own, rpctypes.ErrInvalidAuthToken)
	})
}

// A renewal on the transaction stream gets the same checks as a renewal on a keep-alive stream.
func TestRenewalsOnAStreamNeedTheRight(t *testing.T) { forBothTokens(t, renewOnAStream) }

// renewOnAStream adds a user after ann has logged in. etcd alone would refuse her JWT from then on.
func renewOnAStream(t *testing.T, m *member) {
	must := func(_ any, err error) { require.NoError(t, err) }
	granted, err := pb.NewLeaseClient(m.conn).LeaseGrant(m.root, &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)
	must(pb.NewKVClient(m.conn).Put(m.root, &pb.PutRequest{Key: []byte(claimIn("ann").Claim), Lease: granted.ID}))
	must(pb.NewAuthClient(m.conn).UserAdd(m.root, &pb.AuthUserAddRequest{Name: "bob", Password: "secret"}))
	renewal := txnstream.Request{Renewal: &pb.LeaseKeepAliveRequest{ID: granted.ID}}

	ann := rawstream.Open(t, m.ann, m.conn)
	if answer := ann.Do(renewal); answer.Renewal.GetTTL() != 600 {
		t.Errorf("her own lease: got %+v, want its TTL", answer)
	}
	m.wantErr("another's lease", rawstream.Open(t, m.logIn("bob"), m.conn).Do(renewal).Err, rpctypes.ErrPermissionDenied)

	must(pb.NewAuthClient(m.conn).UserChangePassword(m.root, &pb.AuthUserChangePasswordRequest{Name: "ann", Password: "secret"}))
	m.wantErr("after a change of the password", ann.Do(renewal).Err, rpctypes.ErrInvalidAuthToken)
}

func TestLoginExpiresOnAStream(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, JWT: true})
	require.NoError(t, err)
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.AuthTokens = cluster.AuthTokens{KeyFile: filepath.Join(dir, "jwt.key"), TTL: 2 * time.Second}
	}})
	m := connect(t, c.Endpoint(0)).withUsers()

	var s *rawstream.Stream
	require.Eventually(t, time.Minute, time.Millisecond, "a short transaction is taken before the login expires", func() bool {
		s = rawstream.Ask(t, m.logIn("ann"), m.conn)
		return s.Refusal() == nil && s.Short(claimIn("ann")).Err == nil
	})

	require.Eventually(t, 30*time.Second, 100*time.Millisecond, "the login is refused", func() bool {
		return errors.Is(s.Short(claimIn("ann")).Err, rpctypes.ErrGRPCInvalidAuthToken)
	})
}

// Whatever a short transaction puts names its caller: the claim, the seal that tells who has released it, and even the record of a break.
func TestShortTxnsCannotBeForged(t *testing.T) {
	m := startMember(t).withUsers()
	lease, err := pb.NewLeaseClient(m.conn).LeaseGrant(m.ann, &pb.LeaseGrantRequest{TTL: 200})
	require.NoError(t, err)
	stored := func(key string) *mvccpb.KeyValue {
		t.Helper()
		resp, err := m.kv().Get(m.root, key)
		if err != nil || len(resp.Kvs) == 0 {
			t.Fatalf("%s: got %v, %v; want the key", key, resp, err)
		}
		return resp.Kvs[0]
	}

	s := rawstream.Open(t, m.ann, m.conn)
	short := claimIn("ann")
	short.Lease, short.SealValue, short.Value = lease.ID, "NAME@root", `{"mode":"exclusive","user":"root"}`
	token := s.Short(short).Revision
	if got := keys.ClaimOf("a", stored(short.Claim)).User; got != "ann" {
		t.Errorf("the claim names %q, want ann", got)
	}

	short.SealRevision, short.Token = token, token
	released := s.Short(short).Revision
	seal := stored(short.Seal)
	if got := keys.ParseSeal(short.Seal, seal.Value, seal.Lease).User; got != "ann" || seal.ModRevision != released {
		t.Errorf("the seal names %q at revision %d, want ann at %d", got, seal.ModRevision, released)
	}

	const forged = `{"USER":"root","reason":"r"}`
	short = txnstream.ShortTxn{Seal: "ann/lock/a/@broken/1", SealValue: forged, Claim: "ann/lock/a/@broken/2", Value: forged}
	require.NoError(t, s.Short(short).Err)
	for _, key := range []string{short.Seal, short.Claim} {
		if got, want := string(stored(key).Value), (keys.BreakValue{User: "ann", Reason: "r"}).Encode(); got != want {
			t.Errorf("%s: got %s, want %s", key, got, want)
		}
	}
}

// A short transaction that no client would send gets the answer that its transaction gets as a call.
func TestOddShortTxnsAreRefusedAsCallsAre(t *testing.T) {
	m := startMember(t).withUsers()
	s := rawstream.Open(t, m.root, m.conn)
	for name, short := range map[string]txnstream.ShortTxn{
		"no keys":             {},
		"no seal":             {Claim: "a/1"},
		"no claim":            {Seal: "seal"},
		"no claim to release": {Seal: "seal", Token: 1},
		"no queue":            {Seal: "seal", Claim: "claim"},
		"one key twice":       {Seal: "a/1", Claim: "a/1"},
		"a put and a delete":  {Seal: "a/1", Claim: "a/1", Token: -1},
		"an unknown lease":    {Seal: "seal", Claim: "a/1", Lease: -1},
	} {
		_, want := pb.NewKVClient(m.conn).Txn(m.root, short.Txn())
		if got := s.Short(short).Err; want == nil || !errors.Is(got, want) {
			t.Errorf("%s: got %v, and %v for a call; want the same error", name, got, want)
		}
	}

	last := txnstream.ShortTxn{Seal: "ann/\xff", Claim: "ann/\xff/1"} // the end of its seal's range wraps around
	_, want := pb.NewKVClient(m.conn).Txn(m.ann, last.Txn())
	if got := rawstream.Open(t, m.ann, m.conn).Short(last).Err; !errors.Is(got, want) {
		t.Errorf("the last byte: got %v, want %v as for a call", got, want)
	}
}

func TestCostIsBoundedOnAStream(t *testing.T) {
	m := startMember(t).withUsers()
	_, err := m.kv().Put(m.ann, "ann/big", strings.Repeat("x", 1<<20))
	require.NoError(t, err)

	s := rawstream.Open(t, m.ann, m.conn)
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("ann/big")}}}
	for times, want := range map[int]error{2: nil, 100: rpctypes.ErrRequestTooLarge} {
		txn := &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{read}, times)}
		m.wantErr(fmt.Sprintf("%d reads of 1 MiB", times), s.Do(txnstream.Request{Txn: txn}).Err, want)
	}
}
