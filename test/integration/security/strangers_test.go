//go:build long

package security

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
)

func TestCertificateWithoutUser(t *testing.T) {
	files := newCertDir(t, "root", "clerk")
	c := startWithTLS(t, 1, files)
	root := newClient(t, c, client.Config{TLSFiles: files.client("root")}).Etcd()
	clerk := newClient(t, c, client.Config{TLSFiles: files.client("clerk")}).Etcd()
	ctx := stepContext(t)
	enableAuth(t, root, "clerk", false)

	lease, err := clerk.Grant(ctx, 60)
	must(t, "grant as clerk", err)
	must(t, "delete clerk", errOf(root.UserDelete(ctx, "clerk")))

	// KeepAliveOnce would return the io.EOF of its Send if the refusal came first. Recv has the reason.
	renewals, err := pb.NewLeaseClient(clerk.ActiveConnection()).LeaseKeepAlive(ctx)
	must(t, "open a stream of renewals", err)
	_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)})

	for what, err := range map[string]error{
		"grant":        errOf(clerk.Grant(ctx, 60)),
		"renew":        rpctypes.Error(errOf(renewals.Recv())),
		"revoke":       errOf(clerk.Revoke(ctx, lease.ID)),
		"list members": errOf(clerk.MemberList(ctx)),
		"list alarms":  errOf(clerk.AlarmList(ctx)),
		"status":       errOf(clerk.Status(ctx, c.Endpoint(0))),
	} {
		if !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("%s as a deleted user: got %v, want permission denied", what, err)
		}
	}
}

// A user logs in promptly while 200 password guesses are queued, although checking them all would take more than a minute.
func TestLoginBesideGuesses(t *testing.T) {
	c := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) {
		cfg.PasswordCost = 10 // as in production, because cheaper guesses are checked at a higher rate
	}})
	enableAuth(t, c.Client(t), "clerk", true)

	guesser := pb.NewAuthClient(c.Client(t).ActiveConnection())
	ctx, stop := context.WithCancel(t.Context())
	var guesses sync.WaitGroup
	defer guesses.Wait()
	defer stop()

	const n = 200
	refused := make(chan struct{}, n)
	for i := range n {
		guesses.Go(func() {
			_, _ = guesser.Authenticate(ctx, &pb.AuthenticateRequest{Name: "clerk", Password: fmt.Sprint("guess", i)})
			refused <- struct{}{}
		})
		guesses.Go(func() { // each made-up name must not get its own turn in the login queue
			_, _ = guesser.Authenticate(ctx, &pb.AuthenticateRequest{Name: fmt.Sprint("nobody", i), Password: "guess"})
		})
	}
	<-refused

	began := time.Now()
	must(t, "lock", lockAndUnlock(t, newClient(t, c, asClerk()), "orders/1"))
	if took := time.Since(began); len(refused) > n/2 || took > testTimeout/2 {
		t.Errorf("the login took %v and waited for %d of %d guesses, want a few", took, len(refused), n)
	}
}

// Members refuse many puts under a lease with thousands of keys, so a client must spread its claims.
func TestUserHoldsThousandsOfLocks(t *testing.T) {
	clerk := newClient(t, startWithLogins(t, 1, 0), asClerk())
	for group := range 35 {
		var names []string
		for i := range 100 {
			names = append(names, fmt.Sprint("orders/", group, "/", i))
		}
		must(t, "lock 100 more", errOf(clerk.AcquireAll(stepContext(t), names, client.Options{})))
	}
}
