//go:build unix

package locks

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// inspected returns the output of inspect -o json for a lock.
func inspected(t *testing.T, c clitest.Caller, name string) (findings string, deadlock []any) {
	t.Helper()
	got := clitest.Decode(t, c.Run("inspect", name, "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	return fmt.Sprint(got["findings"]), got["deadlock"].([]any)
}

// newOwnerClient returns a client with the given owner.
func newOwnerClient(t *testing.T, endpoint, owner string, ttl time.Duration) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: []string{endpoint}, Owner: owner, TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// startWaiting waits for a lock in the background until the test ends.
func startWaiting(t *testing.T, c *client.Client, name string, waiters int) {
	t.Helper()
	ctx, cancel := context.WithCancel(clitest.Context(t))
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = c.Lock(ctx, name)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})

	for {
		info, err := c.Inspect(ctx, name)
		if err != nil {
			t.Fatal(err)
		}
		if len(info.Waiters) == waiters {
			return
		}
	}
}

// inspect reports which lock the holder itself is waiting for. If that leads to a
// deadlock, it names all owners.
func TestInspectFollowsWaits(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	endpoint := cluster.Endpoint(0)
	ann, ben, cid := newOwnerClient(t, endpoint, "ann", 0), newOwnerClient(t, endpoint, "ben", 0), newOwnerClient(t, endpoint, "cid", 0)
	clitest.Lock(t, ann, "a")
	held := clitest.Lock(t, ben, "b")
	clitest.Lock(t, cid, "c")
	startWaiting(t, ann, "b", 1)
	startWaiting(t, cid, "a", 1)

	findings, deadlock := inspected(t, clitest.At(endpoint), "a")
	want := "ann is waiting for b, which ben holds with token " + held.Token().String()
	if !strings.Contains(findings, want) || len(deadlock) > 0 {
		t.Errorf("findings %s, deadlock %v, want %q and none", findings, deadlock, want)
	}
	if findings, deadlock = inspected(t, clitest.At(endpoint), "b"); strings.Contains(findings, "is waiting for") || len(deadlock) > 0 {
		t.Errorf("findings %s, deadlock %v, want no waits of ben", findings, deadlock)
	}

	startWaiting(t, ben, "c", 1)
	findings, deadlock = inspected(t, clitest.At(endpoint), "a")
	if want := []any{"ann", "ben", "cid"}; !reflect.DeepEqual(deadlock, want) {
		t.Errorf("deadlock %v, want %v", deadlock, want)
	}
	for _, want := range []string{"ann is waiting for b, which ben holds", "ben is waiting for c, which cid holds",
		"cid is waiting for a, which ann holds", "waiting for each other", "fencelock break a --token "} {
		if !strings.Contains(findings, want) {
			t.Errorf("findings %s, want %q", findings, want)
		}
	}
}

// A deadlock that does not include the holder is reported as well.
func TestInspectFindsACircleBehindTheHolder(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	endpoint := cluster.Endpoint(0)
	ann, ben, cid := newOwnerClient(t, endpoint, "ann", 0), newOwnerClient(t, endpoint, "ben", 0), newOwnerClient(t, endpoint, "cid", 0)
	clitest.Lock(t, ann, "a")
	clitest.Lock(t, ben, "b")
	clitest.Lock(t, cid, "c")
	startWaiting(t, ann, "b", 1)
	startWaiting(t, ben, "c", 1)
	startWaiting(t, cid, "b", 2)
	startWaiting(t, cid, "a", 1)

	_, deadlock := inspected(t, clitest.At(endpoint), "a")
	if fmt.Sprint(deadlock) != "[ben cid]" && fmt.Sprint(deadlock) != "[ann ben cid]" {
		t.Errorf("deadlock %v, want ben and cid, or all three", deadlock)
	}
}

func TestInspectOfForeignClaims(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	put, err := cluster.Client(t).Put(clitest.Context(t), "fencelock/lock/a/@/1", "")
	if err != nil {
		t.Fatal(err)
	}
	token := fmt.Sprint(put.Header.Revision)

	r := clitest.At(cluster.Endpoint(0)).Run("inspect", "a").Want(t, app.ExitOK)
	for _, want := range []string{"unnamed, key fencelock/lock/a/@/1", "forever", "with no lease, so it never expires",
		"fencelock break a --token " + token} {
		if !strings.Contains(r.Stdout, want) {
			t.Errorf("%q does not contain %q", r.Stdout, want)
		}
	}

	if _, err := cluster.Client(t).Put(clitest.Context(t), "fencelock/fence/a", "nonsense"); err != nil {
		t.Fatal(err)
	}
	r = clitest.At(cluster.Endpoint(0)).Run("inspect", "a").Want(t, app.ExitOK)
	if !strings.Contains(r.Stdout, `! inspect "a": fence holds "nonsense"`) {
		t.Errorf("%q does not show the fence", r.Stdout)
	}

	clitest.At(cluster.Endpoint(0)).Run("break", "a", "--token", token).Want(t, app.ExitOK)
}

// A stopped holder does not renew its session. inspect reports that before the lock is
// lost.
func TestInspectOfAStoppedHolder(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	p := clitest.Start(t, cluster.Endpoint(0), "lock", "--ttl", "12s", "--owner", "sleeper", "a", "--", "sleep", "100")
	c := clitest.At(cluster.Endpoint(0))

	require.Eventually(t, clitest.Timeout, 10*time.Millisecond, "the lock is held", func() bool {
		return len(clitest.Decode(t, c.Run("locks", "-o", "json").Stdout).([]any)) > 0
	})
	if err := p.Cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}

	require.Eventually(t, clitest.Timeout, 100*time.Millisecond, "inspect reports the missing renewals", func() bool {
		findings, _ := inspected(t, c, "a")
		return strings.Contains(findings, "sleeper has not renewed its session for about ")
	})

	if err := p.Cmd.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	_ = p.Cmd.Process.Signal(os.Interrupt)
	_, _ = p.Stdout.ReadString('\n')
	_ = p.Cmd.Wait()
}

// The fence is above the holder's token, for example because it was closed by a restore.
func TestInspectOfAFencedHolder(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "a")
	if _, err := cluster.Client(t).Put(clitest.Context(t), "fencelock/fence/a", fmt.Sprintf("%016x~", int64(held.Token()))); err != nil {
		t.Fatal(err)
	}

	r := clitest.At(cluster.Endpoint(0)).Run("inspect", "a").Want(t, app.ExitOK)
	if !strings.Contains(r.Stdout, "! The fenced key-value store refuses reads and writes with the holder's token "+held.Token().String()) {
		t.Errorf("%q does not say that the holder is refused", r.Stdout)
	}
}

// A claim without a lease never expires, so whoever waits behind it is stuck.
func TestLocksMarksWhatIsStuck(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	ann := newOwnerClient(t, cluster.Endpoint(0), "ann", time.Hour)
	etcd := cluster.Client(t)
	_, err := etcd.Put(clitest.Context(t), "fencelock/lock/a/10/@/1", "")
	require.NoError(t, err)
	lease, err := etcd.Grant(clitest.Context(t), 3600)
	require.NoError(t, err)
	// The waiter is another tool's, because fencelock's client would give up behind such a claim.
	_, err = etcd.Put(clitest.Context(t), "fencelock/lock/a/10/@/2", "", clientv3.WithLease(lease.ID))
	require.NoError(t, err)

	clitest.Lock(t, ann, "a/2")
	startWaiting(t, newOwnerClient(t, cluster.Endpoint(0), "ben", time.Hour), "a/2", 1)
	_, err = ann.Semaphore("a/3", 2).Acquire(clitest.Context(t), client.Options{})
	require.NoError(t, err)

	c := clitest.At(cluster.Endpoint(0))
	out := c.Run("locks").Want(t, app.ExitOK).Stdout
	want := regexp.MustCompile(`\na/2 +held .*\na/3 +permit .*\na/10 +STUCK .*\n\n` +
		`longest wait: \w+, by ben for a/2\n! a/10 is stuck: .* never expires\.\n$`)
	if !want.MatchString(out) {
		t.Errorf("got\n%s\nwant it to match %q", out, want)
	}

	list := clitest.Decode(t, c.Run("locks", "-o", "json").Want(t, app.ExitOK).Stdout).([]any)
	busy, semaphore, stuck := list[0].(map[string]any), list[1].(map[string]any), list[2].(map[string]any)
	if busy["why_stuck"] != nil || semaphore["semaphore"] != true || semaphore["limit"] != 2.0 || stuck["why_stuck"] == nil {
		t.Errorf("got %v, want a busy lock, a semaphore with the limit 2, and a stuck lock", list)
	}

	if out := c.Run("inspect", "a/10").Want(t, app.ExitOK).Stdout; !strings.HasPrefix(out, "lock a/10: STUCK, 1 waiting\n") {
		t.Errorf("inspect prints\n%s\nwant it to say that the lock is stuck", out)
	}
}

func TestInspectOfWhatIsNoLock(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	ann := newOwnerClient(t, cluster.Endpoint(0), "ann", time.Hour)
	_, err := ann.Semaphore("uploads", 2).Acquire(clitest.Context(t), client.Options{})
	require.NoError(t, err)
	clitest.Lock(t, ann, "accounts/1")
	clitest.Lock(t, ann, "orders/1")

	var working sync.WaitGroup
	defer working.Wait()
	ctx, cancel := context.WithCancel(clitest.Context(t))
	defer cancel()
	working.Go(func() {
		_ = recipe.Partition(ctx, ann, recipe.Group{Name: "orders", Partitions: 2}, func(ctx context.Context, _ *client.Lock, _ int) error {
			<-ctx.Done()
			return nil
		})
	})

	leading := make(chan struct{}, 1)
	working.Go(func() {
		election := recipe.Election{Name: "scheduler", Value: []byte("10.0.0.1")}
		_ = recipe.Lead(ctx, ann, election, func(ctx context.Context, _ *client.Lock) error {
			leading <- struct{}{}
			<-ctx.Done()
			return nil
		})
	})

	select {
	case <-leading:
	case <-ctx.Done():
		t.Fatal("nobody was elected")
	}
	require.Eventually(t, clitest.Timeout, 20*time.Millisecond, "both partitions are held", func() bool {
		return len(clitest.Inspect(t, ann, "orders/@partition-0").Holders)+len(clitest.Inspect(t, ann, "orders/@partition-1").Holders) == 2
	})

	for name, want := range map[string]string{
		"uploads":   "semaphore uploads: 1 of 2 permits held, 0 waiting\n",
		"orders":    "orders: a group of partitions with 1 worker and 2 held partitions, and a prefix of 1 other held lock\n",
		"scheduler": "lock scheduler: an election; ann leads, 0 standing by\n",
		"accounts":  "accounts: not held itself, but a prefix of 1 held lock\n",
	} {
		out := clitest.At(cluster.Endpoint(0)).Run("inspect", name).Want(t, app.ExitOK).Stdout
		if !strings.HasPrefix(out, want) || strings.Contains(out, "free") {
			t.Errorf("inspect %s prints\n%s\nwant it to begin with %q, and to call nothing free", name, out, want)
		}
	}
}

// A name that begins with a dash would be taken for a flag.
func TestSuggestedCommandsWorkForADash(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	if _, err := cluster.Client(t).Put(clitest.Context(t), "fencelock/lock/-dash/@/1", ""); err != nil {
		t.Fatal(err)
	}
	caller := clitest.At(cluster.Endpoint(0))
	follow := func(text string) clitest.Result {
		t.Helper()
		_, command, _ := strings.Cut(text, "run: fencelock ")
		command, _, _ = strings.Cut(command, "\n")
		command, _, _ = strings.Cut(command, ";")
		return caller.Run(strings.Fields(command)...)
	}

	inspection := follow(caller.Run("break", "--", "-dash").Stderr).Want(t, app.ExitOK)
	if got := follow(inspection.Stdout).Want(t, app.ExitOK).Stdout; !strings.Contains(got, "broken: -dash") {
		t.Errorf("got %q, want that -dash is broken", got)
	}
}
