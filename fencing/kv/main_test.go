package kv_test

import (
	"context"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/fencing/kv/journal"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

const guard = "accounts/42"

// store is a real cluster, with claims that are put by hand, so that tests control the
// order of the queue.
type store struct {
	t       *testing.T
	cluster *clustertest.Cluster
	etcd    *clientv3.Client
	space   keys.Space
	claims  int
}

func newStore(t *testing.T, members int) *store {
	t.Helper()
	space, err := keys.NewSpace("")
	if err != nil {
		t.Fatal(err)
	}
	cluster := clustertest.Start(t, members)
	return &store{t: t, cluster: cluster, etcd: cluster.Client(t), space: space}
}

// claim is a claim in the guard's queue.
type claim struct {
	store *store
	key   string
	token fencing.Token
}

// enqueue puts a claim at the end of the queue.
func (s *store) enqueue(mode string) claim {
	s.t.Helper()
	s.claims++
	key := s.space.Claim(guard, 0xbeef, s.claims)
	value := keys.ClaimValue{Owner: s.t.Name(), Mode: mode}.Encode()
	resp, err := s.etcd.Put(s.ctx(), key, value)
	if err != nil {
		s.t.Fatal(err)
	}
	return claim{store: s, key: key, token: fencing.Token(resp.Header.Revision)}
}

// hold enqueues an exclusive claim.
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

// live returns the handle of the client that owns the claim.
func (c claim) live(etcd *clientv3.Client) *kv.KV {
	c.store.t.Helper()
	grant := kv.Grant{Sequencer: c.sequencer(), Claim: c.key, Held: func() error { return nil }, Journal: c.store.journal(etcd)}
	handle, err := kv.Live(etcd, grant, kv.Config{})
	if err != nil {
		c.store.t.Fatal(err)
	}
	return handle
}

// journal returns the journal of a new session, which ends with the test.
func (s *store) journal(etcd *clientv3.Client) *journal.Journal {
	s.t.Helper()
	return newJournal(context.Background(), s.t, s.etcd, etcd, s.space)
}

// newJournal returns the journal of a new session, which ends with ctx or with the test.
func newJournal(ctx context.Context, t testing.TB, grants, writes *clientv3.Client, space keys.Space) *journal.Journal {
	t.Helper()
	lease, err := grants.Grant(ctx, 600)
	if err != nil {
		t.Fatal(err)
	}
	ctx, end := context.WithCancel(ctx)
	j := journal.New(ctx, writes, &outcome.Members{}, space, lease.ID, func(error) { end() })
	if _, err := j.Begin(ctx, keys.SealAt(guard, false)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		end()
		j.Flush()
	})
	return j
}

// bare returns the handle of a service that was handed the sequencer.
func (c claim) bare() *kv.KV {
	c.store.t.Helper()
	return c.store.bare(c.token)
}

func (s *store) bare(token fencing.Token) *kv.KV {
	s.t.Helper()
	handle, err := kv.New(s.etcd, fencing.Sequencer{Lock: guard, Token: token}, kv.Config{})
	if err != nil {
		s.t.Fatal(err)
	}
	return handle
}

func (s *store) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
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

func mustPut(t *testing.T, handle *kv.KV, key, value string) {
	t.Helper()
	if _, err := handle.Put(context.Background(), key, []byte(value)); err != nil {
		t.Fatalf("put %s=%s: %v", key, value, err)
	}
}

func mustGet(t *testing.T, handle *kv.KV, key string) kv.Record {
	t.Helper()
	record, err := handle.Get(context.Background(), key)
	if err != nil {
		t.Fatalf("get %s: %v", key, err)
	}
	return record
}
