package admin

import (
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/admin"
)

// memberList runs status and returns its members by name.
func memberList(t *testing.T, c clitest.Caller, code int) map[string]map[string]any {
	t.Helper()
	byName := map[string]map[string]any{}
	r := c.Run("status", "-o", "json")
	if r.Code != code {
		t.Fatalf("status: exit code %d, want %d; standard error: %s", r.Code, code, r.Stderr)
	}

	for _, m := range clitest.Decode(t, r.Stdout).(map[string]any)["members"].([]any) {
		m := m.(map[string]any)
		byName[m["name"].(string)] = m
	}
	return byName
}

func TestStatusOfALearner(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	learner := cluster.AddLearner()
	c := clitest.At(cluster.Endpoint(learner), cluster.Endpoint(0)) // a learner among the endpoints does no harm

	list := memberList(t, c, app.ExitOK)
	if m := list["m0"]; m["role"] != "leader" || m["reachable"] != true || m["revision"] == "0" ||
		m["db_size"].(float64) == 0 || m["raft_behind"] != "0" {
		t.Errorf("the leader: %v", m)
	}
	if m := list["m1"]; m["role"] != "learner" || m["reachable"] != true {
		t.Errorf("the learner: %v", m)
	}

	cluster.Kill(learner)
	out := c.With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=3s").Run("status").Want(t, app.ExitOK).Stdout
	lines := strings.Split(out, "\n")
	const header = "NAME ROLE STATE VERSION BEHIND REVISION DB SIZE CLIENT PEER ID ETCD VERSION"
	if got, want := strings.Join(strings.Fields(lines[0]), " "), header; got != want {
		t.Errorf("header %q, want %q", got, want)
	}
	if got := strings.Fields(lines[2]); got[0] != "m1" || got[1] != "learner" || got[2] != "unreachable" {
		t.Errorf("the learner that is down: %q", lines[2])
	}
	c.Run("locks").Want(t, app.ExitOK)
}

func TestMemberPromote(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	cluster.AddLearner()
	c := clitest.At(cluster.Endpoints()...)

	r := c.Run("member", "promote", "m1")
	if r.Code != app.ExitOK || !strings.HasPrefix(r.Stdout, "promoted m1, id ") ||
		!strings.Contains(r.Stderr, "a cluster of two members (m0, m1) stops when either") {
		t.Errorf("promote: %+v, want a warning of two members", r)
	}
	if got := memberList(t, c, app.ExitOK)["m1"]["role"]; got != "follower" {
		t.Errorf("role %v, want follower", got)
	}

	if r := c.Run("member", "promote", "m1"); r.Code != app.ExitOK { // again: it is a voter already
		t.Errorf("promote again: %+v", r)
	}
	c.Run("member", "promote", "m7").Want(t, app.ExitNotFound, `member "m7": not found`, "fencelock status")
}

func TestMemberUsage(t *testing.T) {
	t.Parallel()
	c := clitest.At(clitest.DeadEndpoint).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=300ms")
	c.Run("member").Want(t, app.ExitUsage, "want one of add, promote, remove, replace")
	c.Run("member", "remove").Want(t, app.ExitUsage, "NAME or ID")
	c.Run("member", "remove", "x", "--wait", "0s").Want(t, app.ExitUsage, "--wait")
	c.Run("member", "remove", "x", "--wait", "1s").Want(t, app.ExitFailure, "cluster unavailable: no answer from")
}

// If one of three members is down, only that one can be removed.
func TestMemberRemoveKeepsQuorum(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s")
	cluster.Kill(2)
	cluster.Leader(clitest.Context(t))

	c.Run("member", "remove", "m1").Want(t, app.ExitFailure,
		"cannot remove member m1: the cluster would lose its quorum: 2 would be left (m0, m2), 2 must answer, and 1 do (m0)")
	if r := c.Run("member", "remove", "m2"); r.Code != app.ExitOK {
		t.Errorf("remove the dead member: %+v", r)
	}
	if list := memberList(t, c, app.ExitOK); len(list) != 2 || list["m2"] != nil {
		t.Errorf("members %v, want m0 and m1", list)
	}
}

// A dead member is replaced, and the command for its successor is printed. If the command
// is repeated, it prints the same.
func TestMemberReplace(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s")
	c.Run("member", "replace", "m2").Want(t, app.ExitFailure, "member m2 is alive", "--force")

	cluster.Kill(2)
	cluster.Leader(clitest.Context(t))
	c.Run("member", "replace", "m2", "--peer", cluster.Config(0).ListenPeer[0]).Want(t, app.ExitFailure, "is the address of member m0")
	c.Run("member", "replace", "m9").Want(t, app.ExitNotFound, "--peer")

	r := c.Run("member", "replace", "m2")
	want := "--advertise-peer http://" + cluster.Config(2).ListenPeer[0] + " --name m2 --listen-client " + cluster.Endpoint(2)
	if r.Code != app.ExitOK || !strings.Contains(r.Stdout, want) || !strings.Contains(r.Stdout, " --data-dir DIR") ||
		!strings.Contains(r.Stdout, "systemctl restart fencelock") ||
		!strings.Contains(r.Stderr,
			"if this is interrupted, finish it with: fencelock member replace m2 --peer http://"+cluster.Config(2).ListenPeer[0]) {
		t.Fatalf("replace: %+v, want the command to have %q", r, want)
	}

	again := c.Run("member", "replace", "m2", "--peer", cluster.Config(2).ListenPeer[0])
	if again.Code != app.ExitOK || !strings.Contains(again.Stdout, "--advertise-peer http://"+cluster.Config(2).ListenPeer[0]) {
		t.Errorf("replace again: %+v", again)
	}
	if list := memberList(t, c, app.ExitOK); len(list) != 3 || list[""]["role"] != "learner" {
		t.Errorf("members %v, want m0, m1 and a learner without a name", list)
	}

	c.Run("member", "add", cluster.Config(0).ListenPeer[0]).Want(t, app.ExitFailure, "is the address of member")
}

// The command for a new member runs on another host, so it has none of the operator's paths.
func TestJoinCommandHasNoLocalPaths(t *testing.T) {
	learner := admin.Member{Peers: []string{"https://c:2380"}}
	for _, operator := range []config.Client{
		{TLSDir: "/home/ann/certs"},
		{CACert: "/home/ann/ca.pem", Cert: "/home/ann/root.pem", Key: "/home/ann/root.key"},
	} {
		if got, want := secureFlags(operator, learner), " --tls-dir /etc/fencelock/tls"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A member that was added with an unusable address would remain in the list until it is
// removed by hand.
func TestPeerURLs(t *testing.T) {
	list := admin.List{Members: []admin.Member{{Peers: []string{"https://a:2380"}}}}
	got, err := peerURLs(list, "b:2380,http://c:1/")
	if want := []string{"https://b:2380", "http://c:1"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}

	for _, address := range []string{"", "b", "b:", ":1", "b:0", "b:77777", "http://b:1/x", "http://b:1?x", "ftp://b:1", "b:1,"} {
		if got, err := peerURLs(list, address); err == nil {
			t.Errorf("%q: got %v, want an error", address, got)
		}
	}
}
