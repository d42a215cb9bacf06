//go:build long

package locks

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/busy"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A holder hangs, a user breaks its lock, and a member is lost and replaced. One command tells what has happened.
func TestHistoryOfAnIncident(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 3)
	anyone := clitest.At(members.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=30s")
	ctx, c := t.Context(), clitest.NewClient(t, members.Endpoints())

	hung, err := remote.Acquire(ctx, core.Of(c), remote.Request{
		Name:     "shop/billing",
		Claimant: keys.Claimant{Owner: "worker-1"},
		TTL:      time.Hour,
	})
	require.NoError(t, err)
	token := hung.Token.String()
	awaitHistory(t, anyone, `acquired +`+token, "shop/billing")
	var hanging string
	require.Eventually(t, clitest.Timeout, 100*time.Millisecond, "a time by which most members have seen the grant", func() bool {
		hanging = time.Now().Format(time.RFC3339Nano)
		shown := anyone.Run("history", "shop/billing", "--at", hanging).Stdout
		return strings.HasPrefix(shown, "Holders of") && !strings.Contains(shown, "!")
	})

	operator := admin.New(admin.Config{Etcd: members.Client(t), Timeout: clitest.Timeout})
	space, _ := keys.NewSpace("")
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	require.NoError(t, operator.Grant(ctx, "alice", space, "shop/", admin.ReadWrite, func() (string, error) { return "secret", nil }))
	require.NoError(t, operator.EnableAuth(ctx))

	alice := anyone.With("FENCELOCK_CLIENT_USER=alice", "FENCELOCK_CLIENT_PASSWORD=secret", "FENCELOCK_CLIENT_OWNER=laptop")
	alice.Run("break", "shop/billing", "--token", token, "--reason", "hangs since 02:00").Want(t, app.ExitOK)

	root, err := client.New(client.Config{
		Endpoints: members.Endpoints(), Username: "root", Password: "secret", RequestTimeout: clitest.Timeout,
	})
	require.NoError(t, err)
	defer root.Close()
	// Turn authentication off again, because Join does not log in.
	require.NoError(t, admin.New(admin.Config{Etcd: root.Etcd(), Timeout: clitest.Timeout}).DisableAuth(ctx))

	_, err = remote.Acquire(ctx, core.Of(c), remote.Request{
		Name:     "shop/billing",
		Claimant: keys.Claimant{Owner: "worker-2"},
		TTL:      time.Hour,
	})
	require.NoError(t, err)
	store, err := c.KV(hung.Sequencer)
	require.NoError(t, err)
	if _, err := store.Put(ctx, "total", nil); err == nil {
		t.Fatal("the broken holder has written")
	}

	lost := (members.Leader(ctx) + 1) % 3
	id := members.Members[lost].ID()
	members.Kill(lost)
	_, err = operator.Remove(ctx, id)
	require.NoError(t, err)
	newcomer := clitest.At(members.Endpoint(members.Join()))

	awaitHistory(t, newcomer, `(?m)acquired +`+token+` +worker-1 +-\n`+
		`.* broken +`+token+` +worker-1 +alice .*user alice \(laptop\): "hangs since 02:00"\n`+
		`.* acquired +\d+ +worker-2 +-\n`+
		`.* refused +`+token+` +worker-1 +-\n\n[^!]*$`, "shop/billing")
	awaitHistory(t, newcomer, `^Holders of shop/billing at .*\n\n.*\n`+token+` +worker-1 +20.*\n$`, "shop/billing", "--at", hanging)

	var kinds []string
	for line := range strings.Lines(awaitHistory(t, newcomer, `^(.*"revision".*\n){4}$`, "shop/", "--since", "1h", "-o", "json")) {
		var e history.Event
		require.NoError(t, json.Unmarshal([]byte(line), &e))
		kinds = append(kinds, strings.TrimSpace(string(e.Kind)+" "+e.User))
	}
	if got, want := strings.Join(kinds, ", "), "acquired, broken alice, acquired, refused"; got != want {
		t.Errorf("got the JSON lines %q, want %q", got, want)
	}
	awaitHistory(t, newcomer, `(?s)root +turned authentication off\n.*removed the member .*added a learner .*promoted the member`,
		"--event", "admin")
}

// Thousands of newer events push a break beyond the limit. The output says so, and --event finds the break.
func TestHistoryFindsABreakOnABusyCluster(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	caller, c := clitest.At(members.Endpoints()...), clitest.NewClient(t, members.Endpoints())
	held, err := c.Lock(t.Context(), "billing")
	require.NoError(t, err)
	require.NoError(t, c.Break(t.Context(), client.Claim{Lock: "billing", Token: held.Token()}, "it hangs"))
	busy.Locks(t, members.Client(t))

	const cut = `Stopped at --limit 100, so this only goes back to 20\d\d-.*--event broken`
	if shown := awaitHistory(t, caller, cut, "--since", "10m"); strings.Contains(shown, "it hangs") {
		t.Fatal("the break is among the newest events")
	}
	if notes := caller.Run("history", "-o", "json").Stderr; !regexp.MustCompile(cut).MatchString(notes) {
		t.Errorf("got %q with JSON, want %q", notes, cut)
	}

	awaitHistory(t, caller, `only "broken" events:\n\nTIME.*\n.* broken +billing .*"it hangs"\n$`, "--event", "broken")
	awaitHistory(t, caller, `^The history of all locks has no "expired" or "refused" events`, "--event", "expired,refused")
	caller.Run("history", "--event", "break").Want(t, app.ExitUsage, "want one of")
	caller.Run("history", "--event", "broken", "--at", "1m").Want(t, app.ExitUsage, "--at cannot be used")
}
