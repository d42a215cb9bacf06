package locks

import (
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestKVCommit(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	holder := clitest.NewClient(t, cluster.Endpoints())
	a, b := clitest.Lock(t, holder, "a"), clitest.Lock(t, holder, "b")
	outside := clitest.At(cluster.Endpoints()...)
	inside := outside.With("FENCELOCK_SEQUENCERS=" + a.Sequencer().String() + "\n" + b.Sequencer().String())

	commit := func(c clitest.Caller, args string) clitest.Result {
		return c.Run(append([]string{"kv", "commit"}, strings.Fields(args)...)...)
	}
	want := func(guard, key, value string) {
		t.Helper()
		outside.Run("kv", "get", guard, key, "--peek").Want(t, app.ExitOK).Prints(t, value)
	}

	commit(inside, "put a k -5 put b k --help put a old x").Want(t, app.ExitOK).Prints(t, "")
	want("a", "k", "-5")
	want("b", "k", "--help")

	commit(outside, "--base64 -o json --sequencer "+a.Sequencer().String()+" put a k OTA= del a old del a none").Want(t, app.ExitOK)
	want("a", "k", "90")
	outside.Run("kv", "get", "a", "old", "--peek").Want(t, app.ExitNotFound)

	commit(outside, "put a k 0").Want(t, app.ExitUsage, "no sequencer")
	commit(inside, "").Want(t, app.ExitUsage, "at least one change")
	commit(inside, "put a k put b k 0").Want(t, app.ExitUsage, `at "b k 0"`) // a value was an empty variable
	commit(inside, "put a k 0 put b k").Want(t, app.ExitUsage, `at "put b k"`)
	commit(inside, "put a k 0 --base64").Want(t, app.ExitUsage, "before the first change")
	commit(inside, "--base64 put a k !").Want(t, app.ExitUsage, "not valid base64")
	commit(inside, "put a k 0 del a k").Want(t, app.ExitUsage, "changed twice")
	commit(inside, "put a k 0 put b k "+strings.Repeat("x", 1<<20)).Want(t, app.ExitUsage, "1 MiB")
	commit(inside, "put a k 0 put c k 0").Want(t, app.ExitRefused, `"c"`)

	cluster.SetFull(t, true)
	commit(inside, "put a k 0").Want(t, app.ExitUncertain, "full", "do not repeat the command")
	cluster.SetFull(t, false)

	require.NoError(t, b.Unlock(t.Context())) // a lock without changes counts too
	commit(inside, "put a k 0").Want(t, app.ExitRefused, b.Sequencer().String())
	want("a", "k", "90")

	commit(inside, "--sequencer "+a.Sequencer().String()+" put a k 80").Want(t, app.ExitOK) // the flag replaces the environment
	want("a", "k", "80")
}
