package locks

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

// awaitWaiter waits until the lock has a waiter.
func awaitWaiter(t *testing.T, c *client.Client, name string) {
	t.Helper()
	ctx := clitest.Context(t)
	for {
		info, err := c.Inspect(ctx, name)
		if err != nil {
			t.Fatal(err)
		}
		if len(info.Waiters) > 0 {
			return
		}
	}
}

func TestLocks(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := clitest.At(cluster.Endpoints()...)
	c.Run("locks", "-o", "json").Want(t, app.ExitOK).Prints(t, "[]\n")

	holder, waiter := clitest.NewClient(t, cluster.Endpoints()), clitest.NewClient(t, cluster.Endpoints())
	held, other := clitest.Lock(t, holder, "acct/1"), clitest.Lock(t, holder, "other")
	ctx, cancel := context.WithCancel(clitest.Context(t))
	waited := make(chan error, 1)
	go func() {
		_, err := waiter.Lock(ctx, "acct/1")
		waited <- err
	}()
	awaitWaiter(t, holder, "acct/1")

	lines := strings.Split(c.Run("locks").Want(t, app.ExitOK).Stdout, "\n")
	const want = "NAME STATE HOLDER WAITERS CLAIMED TOKEN TTL LEFT LABELS"
	if got := strings.Fields(lines[0]); strings.Join(got, " ") != want {
		t.Errorf("header %q, want %q", got, want)
	}
	got := strings.Fields(lines[1])
	if got[0] != "acct/1" || got[6] != held.Token().String() || got[2] != "tester" || got[3] != "1" {
		t.Errorf("first line %q, want acct/1, %v, tester, 1 waiter", got, held.Token())
	}
	if got := strings.Fields(lines[2]); got[0] != "other" || got[6] != other.Token().String() || got[3] != "-" {
		t.Errorf("second line %q, want other, %v, no waiters", got, other.Token())
	}

	list := clitest.Decode(t, c.Run("locks", "acct/", "-o", "json").Want(t, app.ExitOK).Stdout).([]any)
	if len(list) != 1 {
		t.Fatalf("locks with the prefix acct/: %v, want one", list)
	}
	lock := list[0].(map[string]any)
	first := lock["holders"].([]any)[0].(map[string]any)
	if lock["name"] != "acct/1" || first["token"] != held.Token().String() || first["owner"] != "tester" || first["mode"] != "exclusive" {
		t.Errorf("lock %v, want acct/1 held by tester with the token %v as a string", lock, held.Token())
	}
	if len(lock["waiters"].([]any)) != 1 {
		t.Errorf("waiters %v, want one", lock["waiters"])
	}

	cancel()
	if err := <-waited; !errors.Is(err, context.Canceled) {
		t.Errorf("the waiter got %v", err)
	}
}

// Claims of other etcd clients are shown, without control characters for the terminal.
func TestLocksOfForeignClients(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	for key, value := range map[string]string{
		"fencelock/lock/a/@/1": "",
		"fencelock/lock/b/@/1": `{"owner":"\u001b[31mred\nnext","mode":"exclusive"}`,
	} {
		if _, err := etcd.Put(clitest.Context(t), key, value); err != nil {
			t.Fatal(err)
		}
	}

	out := clitest.At(cluster.Endpoints()...).Run("locks").Want(t, app.ExitOK).Stdout
	for _, want := range []string{"unnamed, key fencelock/lock/a/@/1", `"\x1b[31mred\nnext"`} {
		if !strings.Contains(out, want) {
			t.Errorf("%q does not contain %q", out, want)
		}
	}
}

func TestCheck(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "a b")
	c := clitest.At(cluster.Endpoints()...)
	seq := held.Sequencer().String()
	c.Run("check", seq).Want(t, app.ExitOK).Prints(t, seq+" holds the lock\n")

	got := clitest.Decode(t, c.Run("check", seq, "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	if got["sequencer"] != seq || got["lock"] != "a b" || got["token"] != held.Token().String() || got["held"] != true {
		t.Errorf("as JSON: %v", got)
	}

	c.Run("check", "a%20b#"+(held.Token()+1000).String()).Want(t, app.ExitRefused, "never issued").Prints(t, "")
	c.Run("check", "a%20b#1").Want(t, app.ExitRefused, "stale").Prints(t, "") // an earlier cluster may have issued it
	c.Run("check", "other#"+held.Token().String()).Want(t, app.ExitRefused)

	if err := held.Unlock(clitest.Context(t)); err != nil {
		t.Fatal(err)
	}
	c.Run("check", seq).Want(t, app.ExitRefused, seq, "not held").Prints(t, "")
}

func TestAge(t *testing.T) {
	now := time.Now()
	for _, test := range []struct {
		since time.Time
		want  string
	}{{now.Add(-90 * time.Second), "1m30s ago"}, {now.Add(time.Hour), "0s ago"}, {time.Time{}, "?"}} {
		if got := age(diagnose.Claim{Since: test.since}, now); got != test.want {
			t.Errorf("age %q, want %q", got, test.want)
		}
	}
}
