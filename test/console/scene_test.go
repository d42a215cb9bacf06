package console

import (
	"context"
	"net/http/httptest"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/console"
	"github.com/fencelock/fencelock/client/holds"
	"github.com/fencelock/fencelock/client/httpapi"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func second[A any](_ A, err error) error { return err }

type scene struct {
	*testing.T
	cluster *clustertest.Cluster
	etcd    *clientv3.Client
	space   keys.Space
	leases  map[string]clientv3.LeaseID // by owner
}

func newScene(t *testing.T, members int) *scene {
	t.Helper()
	c := clustertest.StartConfig(t, clustertest.Config{Members: members})
	space, err := keys.NewSpace("")
	require.NoError(t, err)
	return &scene{t, c, c.Client(t), space, map[string]clientv3.LeaseID{}}
}

// serve serves the console as a member does, and returns its address.
func (s *scene) serve(breaks bool) string {
	s.Helper()
	return s.listen(breaks).URL
}

func (s *scene) listen(breaks bool) *httptest.Server {
	s.Helper()
	cfg := client.Config{Endpoints: s.cluster.Endpoints()}
	pages, err := console.New(console.Config{Client: cfg, Break: breaks, AsMember: func(ctx context.Context) context.Context { return ctx }})
	require.NoError(s, err)
	api, err := httpapi.New(httpapi.Config{Client: cfg, Console: pages})
	require.NoError(s, err)
	server := httptest.NewServer(api)
	s.Cleanup(func() {
		if err := api.Close(); err != nil {
			s.Error(err)
		}
		server.Close()
		if err := pages.Close(); err != nil {
			s.Error(err)
		}
	})
	return server
}

func (s *scene) client(owner string) *client.Client {
	s.Helper()
	c, err := client.New(client.Config{Endpoints: s.cluster.Endpoints(), Owner: owner})
	require.NoError(s, err)
	s.Cleanup(func() { _ = c.Close() })
	return c
}

// claim puts a backdated claim under its owner's lease, which is kept alive.
func (s *scene) claim(queue, owner string, ago time.Duration, labels map[string]string, value string) {
	s.Helper()
	lease := s.leases[owner]
	if lease == 0 {
		lease = s.lease(s.Context(), 60)
		s.leases[owner] = lease
	}
	s.put(queue, owner, ago, labels, value, lease)
}

// lease returns a lease that is renewed until ctx ends.
func (s *scene) lease(ctx context.Context, ttl int64) clientv3.LeaseID {
	s.Helper()
	granted, err := s.etcd.Grant(ctx, ttl)
	require.NoError(s, err)
	answers, err := s.etcd.KeepAlive(ctx, granted.ID)
	require.NoError(s, err)
	go func() {
		for range answers {
		}
	}()
	return granted.ID
}

func (s *scene) put(queue, owner string, ago time.Duration, labels map[string]string, value string, lease clientv3.LeaseID) {
	s.Helper()
	v := keys.ClaimValue{Owner: owner, Mode: keys.Exclusive, Since: time.Now().Add(-ago), Labels: labels}
	if value != "" {
		v.Value = []byte(value)
	}
	require.NoError(s, second(s.etcd.Put(context.WithoutCancel(s.Context()), keys.ClaimIn(queue, int64(lease), len(queue)), v.Encode(), clientv3.WithLease(lease))))
}

func (s *scene) hold(name, owner, reason string) {
	s.Helper()
	byHand, err := holds.New(s.etcd, "")
	require.NoError(s, err)
	defer byHand.Close()
	require.NoError(s, second(byHand.Acquire(s.Context(), holds.Request{Lock: name, TTL: time.Hour, Owner: owner, Reason: reason})))
}
