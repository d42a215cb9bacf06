package gateway_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/test/require"
)

// withHandler returns a copy of a whose streams come from a handler with the given Config.
func (a api) withHandler(cfg gateway.Config) api {
	handler, err := gateway.New(cfg)
	require.NoError(a.t, err)
	a.t.Cleanup(func() { handler.Close() })
	a.handler = handler
	return a
}

func (a api) as(user string) api {
	a.user, a.password = user, "secret"
	return a
}

// inMember returns an API whose streams are served as in a member's process.
func inMember(t *testing.T, cluster *clustertest.Cluster) api {
	cfg := gateway.Config{Client: client.Config{Endpoints: cluster.Endpoints()}, AsMember: hooks.Of(cluster.Members[0]).AsMember}
	return serve(t, cluster.Endpoints()...).withHandler(cfg)
}

// addColleagues adds users with the rights of ann, and returns their names and root's client.
func addColleagues(t *testing.T, cluster *clustertest.Cluster, n int) (users []string, root *clientv3.Client) {
	root = core.Of(newClient(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})).Etcd()
	for i := range n {
		user := fmt.Sprint("colleague", i)
		_, err := root.UserAdd(t.Context(), user, "secret")
		require.NoError(t, err)
		_, err = root.UserGrantRole(t.Context(), user, "ann")
		require.NoError(t, err)
		users = append(users, user)
	}
	return users, root
}

// Each watch has a copy of all its claims, so their number must not grow with users and prefixes.
func TestUsersAndPrefixesShareAWatch(t *testing.T) {
	const name = "ann/orders/1"
	for _, where := range []struct {
		name    string
		serve   func(*testing.T, *clustertest.Cluster) api
		watches int
	}{
		{"member", inMember, 1},
		{"gateway", func(t *testing.T, c *clustertest.Cluster) api { return serve(t, c.Endpoints()...) }, 5}, // root's, and 4 parts of ann/
	} {
		t.Run(where.name, func(t *testing.T) {
			cluster := oneMember(t)
			enableUsers(t, cluster)
			users, admin := addColleagues(t, cluster, 6)
			a := where.serve(t, cluster)
			root := a.as("root")
			before := watchesInProcess()
			var streams []stream
			for i, user := range users {
				streams = append(streams, a.as(user).events(name[:len("ann/")+len(users)-1-i])) // the longest prefix first
			}
			all := root.events("")
			for _, lock := range []string{"ann", "anna", "bob/1", name} {
				_, err := admin.Put(t.Context(), "fencelock/lock/"+lock+"/@/1", "")
				require.NoError(t, err)
			}
			for i, s := range streams {
				if got := s.until(`"lock":"` + name + `"`); strings.Contains(got, `"lock"`) {
					t.Errorf("reader %d sees other locks: %s", i, got)
				}
			}
			if got := strings.Count(all.until(name), `"lock"`); got != 3 {
				t.Errorf("root sees %d other locks, want 3", got)
			}
			if got := watchesInProcess() - before; got > where.watches {
				t.Errorf("got %d watches, want at most %d", got, where.watches)
			}

			_, err := admin.UserRevokeRole(t.Context(), users[0], "ann") // who has started the watch
			require.NoError(t, err)
			streams[0].until("event: failed")
			root.take(name+"0", "")
			for _, s := range streams[1:] {
				s.until(name + "0")
			}

			for _, user := range users[1:5] { // one of them may have taken over the watch
				_, err := admin.UserChangePassword(t.Context(), user, "new")
				require.NoError(t, err)
			}
			for _, s := range streams[1:5] {
				s.until("event: failed")
			}
			root.take(name+"1", "")
			streams[5].until(name + "1")
		})
	}
}

// A member's feed that began before there were users keeps its rights, which it needs to tell how a claim has ended.
func TestFeedKeepsItsRights(t *testing.T) {
	cluster := oneMember(t)
	a := inMember(t, cluster)
	a.events("") // it is not read any further, so it keeps the feed running
	enableUsers(t, cluster)
	events := a.as("ann").events("ann/")
	root := newClient(t, client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"})
	held, err := root.Lock(t.Context(), "ann/a")
	require.NoError(t, err)
	require.NoError(t, root.Break(t.Context(), "ann/a", held.Token(), ""))
	events.until(`"kind":"broken"`)
}

func TestGatewayLimitsItsFeeds(t *testing.T) {
	cluster := oneMember(t)
	enableUsers(t, cluster)
	a := serve(t, cluster.Endpoints()...)
	a.handler.SetFeedLimits(1, 1<<20)
	a.as("ann").events("ann/a")
	second := a.as("ann").events("ann/b")
	a.as("root").events("").until("too many prefixes")
	a.as("ann").take("ann/b", "")
	second.until("ann/b")
}

// Readers that are each within their own limit share one for memory. It drops those with the most
// events, and not the reader of a quiet prefix, however long that has not read.
func TestQueuesShareALimit(t *testing.T) {
	cluster := oneMember(t)
	a := inMember(t, cluster)
	a.handler.SetFeedLimits(1, 1<<20)
	quiet, last := a.events("quiet/"), a.events("last")
	etcd := cluster.Client(t)
	claim := keys.ClaimValue{Owner: strings.Repeat("x", 1000)}.Encode()
	put := func(prefix string, n int) {
		putAll(t, etcd, n, func(i int) (string, string) { return fmt.Sprintf("fencelock/lock/%s%d/@/1", prefix, i), claim })
	}
	put("quiet/", 50) // more than its blocked write has taken
	var stuck []stream
	for i := range 6 {
		prefix := fmt.Sprintf("busy%d/", i)
		stuck = append(stuck, a.events(prefix))
		put(prefix, 1100)
	}
	put("last", 1)
	last.until("last0")
	for _, s := range stuck {
		s.until("fell behind")
	}
	if got := strings.Count(quiet.until("quiet/49"), `"lock"`); got != 49 {
		t.Errorf("the quiet reader got %d events before the last, want 49", got)
	}
}

// gatedTxns holds up transactions while its gate is locked.
type gatedTxns struct {
	clientv3.KV
	gate *sync.RWMutex
}

func (kv gatedTxns) Txn(ctx context.Context) clientv3.Txn {
	kv.gate.RLock()
	defer kv.gate.RUnlock()
	return kv.KV.Txn(ctx)
}

// A burst that overflows the backlog of the shared watch costs other prefixes no event.
func TestBurstBelowAnotherPrefix(t *testing.T) {
	cluster := oneMember(t)
	var gate sync.RWMutex
	gated := cluster.Client(t)
	gated.KV = gatedTxns{gated.KV, &gate}
	a := serve(t, cluster.Endpoints()...).withHandler(gateway.Config{Client: client.Config{Etcd: gated}})
	quiet := a.events("quiet")
	etcd := cluster.Client(t)
	func() {
		gate.Lock()
		defer gate.Unlock()
		const key = "fencelock/lock/busy/@/1"
		_, err := etcd.Put(t.Context(), key, "")
		require.NoError(t, err)
		_, err = etcd.Delete(t.Context(), key) // the feed asks how this claim has ended
		require.NoError(t, err)
		for range 16 {
			_, err = etcd.Put(t.Context(), key, strings.Repeat("x", 1<<20))
			require.NoError(t, err)
		}
		a.take("quiet", "")
	}()
	quiet.until(`"lock":"quiet"`)
}
