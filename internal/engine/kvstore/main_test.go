package kvstore_test

import (
	"cmp"
	"context"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/engine/session"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

const guard = "accounts/42"

// store is a real cluster. Tests put and delete claims by hand, to control the order of the queue.
type store struct {
	t       *testing.T
	cluster *clustertest.Cluster
	etcd    *clientv3.Client
	space   keys.Space
	client  *client.Client // for delegated handles without faults
	claims  int
}

func newStore(t *testing.T, members int) *store {
	t.Helper()
	return storeOf(t, clustertest.Start(t, members))
}

func storeOf(t *testing.T, cluster *clustertest.Cluster) *store {
	t.Helper()
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	s := &store{t: t, cluster: cluster, etcd: cluster.Client(t), space: space}
	s.client = s.connect(nil)
	return s
}

// connect returns a new client whose requests pass through faults, if that is not nil.
func (s *store) connect(faults *grpcfault.Injector) *client.Client {
	s.t.Helper()
	return connect(s.t, faults, client.Config{Endpoints: s.cluster.Endpoints()})
}

// connect returns a client that does not notice when its claims are deleted, like one that is paused.
// So its operations reach the fence. It hedges only if it has several endpoints.
func connect(t testing.TB, faults *grpcfault.Injector, cfg client.Config) *client.Client {
	t.Helper()
	faults = cmp.Or(faults, &grpcfault.Injector{})
	cfg.DialOptions = append(faults.DialOptions(), grpcfault.DropClaimWatches())
	cfg.TTL = 10 * time.Minute
	cfg.RequestTimeout = cmp.Or(cfg.RequestTimeout, time.Minute)

	c, err := client.New(cfg)
	require.NoError(t, err)
	core.Of(c).Conn.SetHedging(len(cfg.Endpoints) > 1)
	t.Cleanup(func() {
		faults.Clear()
		_ = c.Close() // the test may have deleted its claims
	})
	return c
}

// claim is a claim in the guard's queue.
type claim struct {
	store  *store
	key    string
	token  fencing.Token
	owned  *kvstore.KV // of its holder, if it came from lock
	reader *kvstore.KV // of its holder, if it came from share
}

// lock takes the lock with a new client.
func (s *store) lock() claim {
	s.t.Helper()
	return s.lockWith(s.connect(nil))
}

func (s *store) lockWith(c *client.Client) claim {
	s.t.Helper()
	lock, err := c.Lock(s.ctx(), guard)
	require.NoError(s.t, err)
	return claim{store: s, key: claimKey(s.t, s.etcd, s.space, lock.Sequencer()), token: lock.Token(), owned: lock.KV().(*kvstore.KV)}
}

// share takes the lock as a shared holder, with a new client.
func (s *store) share() claim {
	s.t.Helper()
	lock, err := s.connect(nil).AcquireShared(s.ctx(), guard, client.Options{})
	require.NoError(s.t, err)
	c := claim{store: s, token: lock.Claim().Token, reader: lock.KV().(*kvstore.KV)}
	c.key = claimKey(s.t, s.etcd, s.space, c.sequencer())
	return c
}

// claimKey returns the key of the claim with a token.
func claimKey(t testing.TB, etcd *clientv3.Client, space keys.Space, seq fencing.Sequencer) string {
	t.Helper()
	token := int64(seq.Token)
	found, err := etcd.Get(t.Context(), space.Queue(seq.Lock),
		clientv3.WithPrefix(), clientv3.WithMinCreateRev(token), clientv3.WithMaxCreateRev(token))
	if err != nil || len(found.Kvs) != 1 {
		t.Fatalf("find the claim of %v: got %v, %v; want one key", seq, found, err)
	}
	return string(found.Kvs[0].Key)
}

// enqueue puts a claim without a client at the end of the queue.
func (s *store) enqueue(mode keys.Mode) claim {
	s.t.Helper()
	s.claims++
	key := s.space.Claim(guard, 0xbeef, s.claims)
	value := keys.ClaimValue{Claimant: keys.Claimant{Owner: s.t.Name()}, Mode: mode}.Encode()
	resp, err := s.etcd.Put(s.ctx(), key, value)
	if err != nil {
		s.t.Fatal(err)
	}
	return claim{store: s, key: key, token: fencing.Token(resp.Header.Revision)}
}

// hold enqueues an exclusive claim without a client.
func (s *store) hold() claim {
	s.t.Helper()
	return s.enqueue(keys.Exclusive)
}

// end removes the claim, like an unlock or the end of its lease.
func (c claim) end() {
	c.store.t.Helper()
	if _, err := c.store.etcd.Delete(c.store.ctx(), c.key); err != nil {
		c.store.t.Fatal(err)
	}
}

func (c claim) sequencer() fencing.Sequencer { return fencing.Sequencer{Lock: guard, Token: c.token} }

// delegated returns the handle of a service that was handed the sequencer.
func (c claim) delegated() *kvstore.KV {
	c.store.t.Helper()
	return c.store.delegated(c.token)
}

func (c claim) delegatedTo(service *client.Client) *kvstore.KV {
	c.store.t.Helper()
	handle, err := service.KV(c.sequencer())
	require.NoError(c.store.t, err)
	return handle.(*kvstore.KV)
}

func (s *store) delegated(token fencing.Token) *kvstore.KV {
	s.t.Helper()
	return claim{store: s, token: token}.delegatedTo(s.client)
}

// handles returns a function for each kind of handle. The function takes the free lock, and returns the client's handle for it.
func handles() map[string]func(*store, *client.Client) *kvstore.KV {
	return map[string]func(*store, *client.Client) *kvstore.KV{
		"owned":     func(s *store, c *client.Client) *kvstore.KV { return s.lockWith(c).owned },
		"delegated": func(s *store, c *client.Client) *kvstore.KV { return s.hold().delegatedTo(c) },
	}
}

// pose returns an owned handle for a claim that need not hold the lock. No real client would hand out such a handle.
func (c claim) pose(ended error) *kvstore.KV {
	t := c.store.t
	engine := core.Of(c.store.client)
	granted, err := engine.GrantLease(c.store.ctx(), "pose", 10*time.Minute)
	require.NoError(t, err)
	s := session.New(engine, engine.HoldRenewer, granted, func(error) {})
	t.Cleanup(func() { s.Lose(context.Canceled) })

	q := engine.Queue(guard, keys.Exclusive)
	_, err = s.Committer.EnsureSeal(c.store.ctx(), q.SealLocation())
	require.NoError(t, err)

	lockState := &session.LockState{Session: s, Context: s.Context}
	lockState.End(ended)
	return kvstore.NewOwned(lockState, queue.Entry{Queue: q, Key: c.key, Token: c.token})
}

// briefly returns a context for an operation that gets no answer.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

func (s *store) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), require.Timeout)
	s.t.Cleanup(cancel)
	return ctx
}

// fence returns the value of the guard's fence, or "" if there is none.
func (s *store) fence() keys.FenceValue {
	s.t.Helper()
	return keys.FenceValue(s.raw(s.space.Fence(guard)))
}

// value returns the value of a record, read without the fence.
func (s *store) value(key string) string {
	s.t.Helper()
	return s.raw(s.space.Record(guard, key))
}

func (s *store) raw(key string) string {
	s.t.Helper()
	resp, err := s.etcd.Get(s.ctx(), key)
	if err != nil {
		s.t.Fatal(err)
	}
	if len(resp.Kvs) == 0 {
		return ""
	}
	return string(resp.Kvs[0].Value)
}

// revision returns the store's current revision.
func (s *store) revision() int64 {
	s.t.Helper()
	resp, err := s.etcd.Get(s.ctx(), "any")
	if err != nil {
		s.t.Fatal(err)
	}
	return resp.Header.Revision
}

func mustPut(t *testing.T, handle kv.KV, key, value string) {
	t.Helper()
	if _, err := handle.Put(context.Background(), key, []byte(value)); err != nil {
		t.Fatalf("put %s=%s: %v", key, value, err)
	}
}

func mustGet(t *testing.T, handle kv.KV, key string) kv.Record {
	t.Helper()
	record, err := handle.Get(context.Background(), key)
	if err != nil {
		t.Fatalf("get %s: %v", key, err)
	}
	return record
}
