package recipe_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

// Short names for the helpers that most tests use.
var (
	newClientWith = locktest.NewClient
	newSession    = locktest.NewSession

	bounded    = locktest.Bounded
	within     = locktest.Within
	goCall     = locktest.GoCall
	timeOut    = locktest.TimeOut
	eventually = locktest.Eventually
	errOf      = require.ErrOf
	wantError  = locktest.WantError

	mustLock   = locktest.MustLock
	mustUnlock = locktest.MustUnlock
	revoke     = locktest.Revoke
	revision   = locktest.Revision
	queueOf    = locktest.QueueOf
	awaitQueue = locktest.AwaitQueue
)

// startMember starts a cluster of one member with a short election timeout. It is ready in 0.2 s, and grants TTLs of 1 s.
func startMember(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return testbed.StartConfig(t, clustertest.Config{Members: 1, Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond})
}

// startCluster starts three members with a short election timeout.
func startCluster(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return testbed.StartConfig(t, clustertest.Config{Members: 3, Heartbeat: 50 * time.Millisecond, Election: 500 * time.Millisecond})
}

// newClient returns a client of all members, with the given owner. Its request timeout allows for a busy machine.
func newClient(t testing.TB, cluster *clustertest.Cluster, owner string) *client.Client {
	t.Helper()
	return newClientWith(t, client.Config{Endpoints: cluster.Endpoints(), Owner: owner, RequestTimeout: require.Timeout})
}

// newFaultyClient returns a client whose requests pass through faults. It does not hedge, so a slow machine sends the same requests.
func newFaultyClient(t testing.TB, cluster *clustertest.Cluster, faults *grpcfault.Injector) *client.Client {
	t.Helper()
	c := newClientWith(t, client.Config{
		Endpoints: cluster.Endpoints(), DialOptions: faults.DialOptions(), TTL: time.Minute, RequestTimeout: require.Timeout,
	})
	core.Of(c).Conn.SetHedging(false)
	return c
}

// addTo adds to the number in the record "n".
func addTo(tx kv.Tx, amount int) error {
	old, err := tx.Get("n")
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(old))
	return tx.Put("n", []byte(strconv.Itoa(n+amount)))
}
