//go:build long

package admin

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
)

// Reduce a cluster from three members to one. The leader is removed first, and clients do
// not notice.
func TestMemberRemove(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	c := clitest.At(cluster.Endpoints()...)
	tester := clitest.NewClient(t, cluster.Endpoints())
	held := clitest.Lock(t, tester, "kept")

	leader := cluster.Leader(clitest.Context(t))
	name := cluster.Members[leader].Name()
	r := c.Run("member", "remove", name)
	if r.Code != app.ExitOK || !strings.HasPrefix(r.Stdout, "removed "+name) || !strings.Contains(r.Stderr, "a cluster of two members") {
		t.Fatalf("remove the leader: %+v", r)
	}

	cluster.Kill(leader)
	list := memberList(t, c, app.ExitOK)
	var rest []string
	for name := range list {
		rest = append(rest, name)
	}
	if len(rest) != 2 {
		t.Fatalf("members %v, want two", list)
	}

	r = c.Run("member", "remove", list[rest[0]]["id"].(string), "-o", "json")
	if r.Code != app.ExitOK || !strings.Contains(r.Stdout, `"change": "removed"`) {
		t.Fatalf("remove the second by its id: %+v", r)
	}

	c.Run("member", "remove", rest[1]).Want(t, app.ExitFailure, "is the last member")
	clitest.Lock(t, tester, "more")
	if err := held.Err(); err != nil {
		t.Errorf("the lock that was held: %v", err)
	}
}

func TestStatusWithoutQuorum(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	cluster.Kill(0)
	cluster.Kill(1)
	c := clitest.At(cluster.Endpoint(2)).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s")

	list := memberList(t, c, app.ExitFailure)
	if len(list) != 3 || list["m2"]["reachable"] != true || list["m0"]["reachable"] != false {
		t.Errorf("members %v, want three of which m2 answers", list)
	}
}
