package security

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/test/require"
)

// lastRenewal notes when the last successful renewal of a client began.
type lastRenewal struct {
	client.Observers // none, for the other events
	began            atomic.Pointer[time.Time]
}

func (o *lastRenewal) Renewed(took time.Duration, err error) {
	if err == nil {
		o.began.Store(new(time.Now().Add(-took)))
	}
}

// Idle clients of ten users go on renewing their sessions through a grant and a change of the leader.
// The fleet's benchmark does the same with 5,000 clients.
func TestIdleClientsKeepTheirLocks(t *testing.T) {
	const (
		users, clients = 10, 30
		ttl            = 21 * time.Second // outlasts an election on a busy machine
	)
	files := newFolder(t)
	c := clustertest.StartConfig(t, clustertest.Config{Members: 3, Edit: func(_ int, cfg *cluster.Config) {
		cfg.PasswordCost, cfg.Tokens.KeyFile = 4, files.path("jwt.key")
	}})
	space, err := keys.NewSpace("")
	must(t, "namespace", err)
	grant := func(as *client.Client, user, prefix string) {
		password := func() (string, error) { return user, nil }
		operator := admin.New(admin.Config{Etcd: core.Of(as).Etcd(), Timeout: testTime})
		must(t, "grant", operator.Grant(soon(t), user, space, prefix, admin.ReadWrite, password))
	}
	stranger := connect(t, c, client.Config{})
	for i := range users {
		grant(stranger, fmt.Sprint("user", i), "orders/")
	}
	enableAuth(t, core.Of(stranger).Etcd(), "clerk", true)

	locks := make([]*client.Lock, clients)
	renewals := make([]lastRenewal, clients)
	for i := range locks {
		user := fmt.Sprint("user", i%users)
		own := connect(t, c, client.Config{Username: user, Password: user, RequestTimeout: testTime, Observer: &renewals[i]})
		session, err := own.NewSession(soon(t), ttl)
		must(t, "open a session", err)
		locks[i], err = session.Lock(soon(t), fmt.Sprint("orders/", i))
		must(t, "lock", err)
	}

	grant(connect(t, c, client.Config{Username: "root", Password: "root", RequestTimeout: testTime}), "another", "other/")
	c.Kill(c.Leader(soon(t)))
	killed := time.Now()
	for i, l := range locks {
		require.Eventually(t, testTime, 50*time.Millisecond, "the session is renewed", func() bool {
			must(t, "the lock", l.Err())
			began := renewals[i].began.Load()
			return began != nil && began.After(killed)
		})
	}
}
