package leases_test

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The leader's answers are etcd's own. A follower, which forwards the request itself, must give the same.
func TestFollowerAnswersTimeToLiveAsEtcdDoes(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := startCalmCluster(t)
	leader := c.Leader(ctx)
	etcd := c.MemberClient(t, leader)
	granted := require.Must(etcd.Grant(ctx, 200))(t)
	require.Must(etcd.Put(ctx, "a/key", "", clientv3.WithLease(granted.ID)))(t)

	for _, user := range []string{"root", "a", "b"} {
		require.Must(etcd.UserAdd(ctx, user, "secret"))(t)
		require.Must(etcd.RoleAdd(ctx, user))(t)
		require.Must(etcd.UserGrantRole(ctx, user, user))(t)
		require.Must(etcd.RoleGrantPermission(ctx, user, user+"/", user+"0", clientv3.PermissionType(clientv3.PermRead)))(t)
	}
	require.Must(etcd.AuthEnable(ctx))(t)

	answers := func(member int, user string) (all []string) {
		cfg := clientv3.Config{Endpoints: []string{c.Endpoint(member)}, Username: user, Password: "secret", Logger: zap.NewNop()}
		caller := require.Must(clientv3.New(cfg))(t)
		defer caller.Close()

		for _, id := range []clientv3.LeaseID{granted.ID, granted.ID + 1} {
			for _, options := range [][]clientv3.LeaseOption{nil, {clientv3.WithAttachedKeys()}} {
				got, err := caller.TimeToLive(ctx, id, options...)
				if err != nil {
					all = append(all, err.Error())
					continue
				}
				all = append(all, fmt.Sprintf("%d: %d of %d s, %s, term %d", got.ID, min(got.TTL, 1), got.GrantedTTL, got.Keys, got.RaftTerm))
			}
		}
		return all
	}

	for _, user := range []string{"root", "a", "b", ""} { // the logins wait until the members have enabled authentication
		got, want := answers((leader+1)%3, user), answers(leader, user)
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("user %q: got %q, want %q", user, got, want)
		}
	}
}
