//go:build unix

package cli

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/netfault"
)

// A job runs only once in its time, even if fencelock and the job are killed with SIGKILL
// and the holder's session has ended.
func TestAtLeastOutlivesItsProcess(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	endpoint, c := cluster.Endpoint(0), newTestClient(t, cluster.Endpoints())
	job := startProcess(t, endpoint, "lock", "--owner", "first", "--at-least", "1h", "x", "y", "--", "sh", "-c", "echo runs; exec sleep 100")
	job.line()
	job.end(syscall.SIGKILL, -1)
	info := mustInspect(t, c, "x")
	if len(info.Holders) != 1 || len(info.Waiters) != 1 {
		t.Fatalf("holders %v, waiters %v, want the job's claim and its reservation", info.Holders, info.Waiters)
	}
	if _, err := c.Etcd().Revoke(testContext(t), clientv3.LeaseID(info.Holders[0].Lease)); err != nil {
		t.Fatal(err)
	}

	reservation := info.Waiters[0]
	if left, err := c.TTLLeft(testContext(t), reservation); err != nil || left < time.Hour-testTime {
		t.Errorf("%v left, %v, want about an hour", left, err)
	}
	for _, name := range []string{"x", "y"} {
		startProcess(t, endpoint, "lock", "--at-least", "1h", name, "--", "true").ends(codeLocked, "is held by first, token "+reservation.Token.String())
		startProcess(t, endpoint, "lock", "--try", "-E", "0", name, "--", "false").ends(codeOK)
	}
	r := at(endpoint).run("inspect", "x").want(t, codeOK)
	for _, want := range []string{"reservation: at least 1h0m0s", "! token " + reservation.Token.String() + " keeps the lock taken for 3", "fencelock break x --token " + reservation.Token.String()} {
		if !strings.Contains(r.stdout, want) {
			t.Errorf("%q does not contain %q", r.stdout, want)
		}
	}
	at(endpoint).run("break", "x", "--token", reservation.Token.String()).want(t, codeOK)
	startProcess(t, endpoint, "lock", "--try", "x", "--", "true").ends(codeOK)
}

// The locks are free when their time is over, and this does not count as a loss.
func TestAtLeastEnds(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c := newTestClient(t, cluster.Endpoints())
	args := []string{"lock", "--at-least", "6s"}
	for i := range client.MaxLocks {
		args = append(args, fmt.Sprintf("x%d", i))
	}
	began := time.Now()
	startProcess(t, cluster.Endpoint(0), append(args, "--", "true")...).ends(codeOK)
	reservation := mustInspect(t, c, "x0").Holders[0]
	var last client.Event
	for event, err := range c.Watch(testContext(t), "x0") {
		if last = event; err != nil || event.Claim.Token == reservation.Token {
			break
		}
	}
	if last.Kind != client.Released {
		t.Errorf("the reservation ended with %v, want %v", last.Kind, client.Released)
	}
	mustLock(t, c, "x0")
	if took := time.Since(began); took < 6*time.Second {
		t.Errorf("somebody else held the lock after %v, want 6s", took)
	}
}

// If a command could not be run, another host can run it immediately.
func TestAtLeastOfACommandThatCannotRun(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	script := t.TempDir() + "/script"
	if err := os.WriteFile(script, []byte("#!/no/such/shell\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	startProcess(t, cluster.Endpoint(0), "lock", "--at-least", "1h", "x", "--", script).ends(codeNoSuchCommand)
	if info := mustInspect(t, newTestClient(t, cluster.Endpoints()), "x"); len(info.Holders)+len(info.Waiters) > 0 {
		t.Errorf("claims of %v and %v are left", info.Holders, info.Waiters)
	}
}

func TestAtLeastGoesWithoutWaiting(t *testing.T) {
	c := at(deadEndpoint)
	for _, args := range [][]string{{"--at-least", "1m", "--wait", "1s"}, {"--at-least", "1m", "--shared"}, {"--at-least", "1m", "--limit", "2"}} {
		c.run(append([]string{"lock", "x"}, args...)...).want(t, codeLockFailure, "--at-least cannot be combined with")
	}
	c.run("lock", "x", "--at-least", "0").want(t, codeLockFailure, "--at-least: want more than 0")
}

func mustInspect(t *testing.T, c *client.Client, name string) client.LockInfo {
	t.Helper()
	info, err := c.Inspect(testContext(t), name)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// A write without an answer is neither a success nor a failure. The delay leaves time to
// cut the connection after the value was sent and before the answer arrives.
func TestWriteWithoutAnswer(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := mustLock(t, newTestClient(t, cluster.Endpoints()), "acct")
	proxy := netfault.New(t, cluster.Endpoint(0))
	proxy.Delay(time.Second)

	const size = 50 << 10 // fits into HTTP/2's first window of 64 KiB, so it is sent without a pause
	c := at(proxy.Addr()).with("FENCELOCK_SEQUENCER="+held.Sequencer().String(), "FENCELOCK_CLIENT_DIAL_TIMEOUT=8s")
	c.stdin = strings.Repeat("x", size)
	ended := make(chan result, 1)
	go func() { ended <- c.run("kv", "put", "acct", "k", "-") }()
	if err := proxy.AwaitUp(testContext(t), size/2); err != nil {
		t.Fatal(err)
	}
	proxy.Stall()
	r := <-ended
	r.want(t, codeUncertain, `put "k" of `+held.Sequencer().String(), "outcome unknown", "may have been applied").prints(t, "")
}
