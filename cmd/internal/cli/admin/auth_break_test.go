package admin

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/follow"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A read-only user can inspect locks, but not change them. With write access, the user can break them, and is named as the breaker.
func TestWhoMayBreak(t *testing.T) {
	cluster, root := startSecuredCluster(t)
	ctx := clitest.Context(t)
	root.With("FENCELOCK_NEW_PASSWORD=billing").Run("auth", "grant", "billing", "--prefix", "orders/").Want(t, app.ExitOK)
	root.With("FENCELOCK_NEW_PASSWORD=alice").Run("auth", "grant", "alice", "--prefix", "orders/", "--read-only").Want(t, app.ExitOK).
		Prints(t, "user alice may read the locks, records and semaphores under orders/\n")
	rights := strings.Join(strings.Fields(root.Run("auth", "list").Want(t, app.ExitOK).Stdout), " ")
	if want := "alice read locks under orders/ billing readwrite locks under orders/"; !strings.Contains(rights, want) {
		t.Errorf("rights: got %q, want %q", rights, want)
	}

	alice, billing := loggedInAs(root, "alice"), newUserClient(t, cluster.Endpoints(), "billing")
	alice.NoHedging = true // the refusal of a write that was sent twice is uncertain, which has another exit code
	held, err := remote.Acquire(ctx, core.Of(billing), remote.Request{Name: "orders/1", TTL: time.Hour})
	require.NoError(t, err)
	token, sequencer := held.Token.String(), held.String()

	for _, args := range []string{"locks orders/", "inspect orders/1", "status", "check " + sequencer} {
		alice.Run(strings.Fields(args)...).Want(t, app.ExitOK)
	}
	alice.Run("kv", "list", "orders/1", "--peek").Want(t, app.ExitOK, "no records")

	events := follow.FromNow(ctx, t, newUserClient(t, cluster.Endpoints(), "alice"), "orders/")
	alice.Run("break", "orders/1", "--token", token).Want(t, app.ExitFailure, "is read-only")
	for _, args := range []string{
		"acquire orders/2 --ttl 1h --reason r", "kv put orders/1 k v --sequencer " + sequencer, "release " + sequencer,
	} {
		alice.Run(strings.Fields(args)...).Want(t, app.ExitFailure, "permission denied")
	}

	root.Run("auth", "grant", "alice", "--prefix", "orders/").Want(t, app.ExitOK).
		Prints(t, "user alice may use the locks, records and semaphores under orders/\n")
	alice.Run("break", "orders/1", "--token", token, "--reason", "a\nb").Want(t, app.ExitUsage, "--reason")
	alice.Run("break", "orders/1", "--token", token, "--reason", "hangs").Want(t, app.ExitOK)

	for _, command := range []string{"renew", "release", "check"} {
		if r := loggedInAs(root, "billing").Run(command, sequencer); !strings.Contains(r.Stderr, "broken by user alice") || r.Code != 3 {
			t.Errorf("%s: got %+v, want exit code 3, and who broke it", command, r)
		}
	}
	for e, err := range events {
		require.NoError(t, err)
		if e.Kind != history.Broken || e.User != "alice" || e.Reason != "hangs" {
			t.Errorf("got the event %+v, want alice's break", e)
		}
		break
	}

	wantBroken := func(err error, reason string) {
		t.Helper()
		if broken, ok := errors.AsType[*fencing.BrokenError](err); !ok || broken.User != "alice" || broken.Reason != reason {
			t.Errorf("got %v, want it broken by alice for the reason %q", err, reason)
		}
	}
	permit, err := remote.Acquire(ctx, core.Of(billing), remote.Request{Name: "orders/s", Mode: "permit", Permits: 2, TTL: time.Hour})
	require.NoError(t, err)
	alice.Run("break", "orders/s", "--token", permit.Token.String(), "--reason", "leaked").Want(t, app.ExitOK)
	wantBroken(remote.Check(ctx, core.Of(billing), permit.ID), "leaked")

	purged := clitest.Lock(t, billing, "orders/3")
	alice.Run("store", "purge", "--prefix", "orders/", "--force", "-y").Want(t, app.ExitOK)
	wantBroken(purged.Unlock(ctx), "the lock was purged")
	wantBroken(remote.Check(ctx, core.Of(billing), held.ID), "hangs") // a purge keeps the records of earlier breaks

	root.Run("auth", "grant", "alice", "--prefix", "orders/", "--read-only").Want(t, app.ExitOK)
	alice.Run("break", "orders/3", "--token", clitest.Lock(t, billing, "orders/3").Token().String()).
		Want(t, app.ExitFailure, "is read-only")
	root.Run("auth", "revoke", "alice", "--prefix", "orders/").Want(t, app.ExitOK)
	alice.Run("locks", "orders/").Want(t, app.ExitFailure, "permission denied")
}
