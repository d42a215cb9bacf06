package cli

import (
	"io"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/test/require"
)

// A hold outlives the command that took it. Anyone who has its sequencer can inspect,
// renew and release it.
func TestAcquireRenewRelease(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c := at(cluster.Endpoints()...)
	seq := strings.TrimSpace(c.run("acquire", "deploy/prod", "--ttl", "2h", "--reason", "database migration").want(t, codeOK).stdout)
	c.run("check", seq).want(t, codeOK)
	if out := c.run("locks").want(t, codeOK).stdout; !strings.Contains(out, "hold: database migration") || !strings.Contains(out, "of 7200s") {
		t.Errorf("locks does not show the reason and the end:\n%s", out)
	}
	if out := c.run("inspect", "deploy/prod").want(t, codeOK).stdout; !strings.Contains(out, "holds the lock without a process") {
		t.Errorf("inspect does not show the hold:\n%s", out)
	}
	c.run("acquire", "deploy/prod", "--ttl", "1m", "--reason", "x").want(t, codeRefused, "is held by")
	c.run("--output", "json", "renew", seq, "--ttl", "30m").want(t, codeOK)
	c.with("FENCELOCK_SEQUENCER="+seq).run("kv", "put", "deploy/prod", "version", "7").want(t, codeOK)
	c.run("release", seq).want(t, codeOK).prints(t, "")
	c.run("release", seq).want(t, codeRefused, "lock not held")
	c.run("renew", seq).want(t, codeRefused, "lock not held")

	lost := Process{Args: []string{"acquire", "deploy/prod", "--ttl", "2h", "--reason", "x"}, Env: c.env, Stdin: strings.NewReader(""), Stdout: full{}, Stderr: io.Discard}
	if code := Main(t.Context(), lost); code == codeOK {
		t.Error("the sequencer could not be written, and the command succeeded")
	}
	c.run("acquire", "deploy/prod", "--ttl", "1m", "--reason", "x").want(t, codeOK)
}

func TestAcquireNeedsTimeAndReason(t *testing.T) {
	caller{}.run("acquire", "a", "--reason", "x").want(t, codeUsage, "--ttl is missing")
	caller{}.run("acquire", "a", "--ttl", "169h", "--reason", "x").want(t, codeUsage, "--ttl")
	caller{}.run("acquire", "a", "--ttl", "1h").want(t, codeUsage, "--reason is missing")
	caller{}.run("renew", "a").want(t, codeUsage, "malformed")
}

// Neither a label nor a value that somebody else has written turns a session's claim into a
// hold.
func TestSessionIsNoHold(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, owner := at(cluster.Endpoints()...), newTestClient(t, cluster.Endpoints())
	labels := map[string]string{"hold": "on", "at-least": "1h", "kind": "hold"}
	labelled, err := owner.Acquire(testContext(t), client.Request{Name: "labelled", Labels: labels})
	require.NoError(t, err)
	rewritten := mustLock(t, owner, "rewritten")
	info, err := owner.Inspect(testContext(t), "rewritten")
	require.NoError(t, err)
	claim := info.Holders[0]
	claim.Kind, claim.Reason = keys.KindHold, "forged"
	_, err = owner.Etcd().Put(testContext(t), claim.Key, claim.Encode(), clientv3.WithIgnoreLease())
	require.NoError(t, err)

	for _, l := range []*client.Lock{labelled, rewritten} {
		if out := c.run("inspect", l.Name()).want(t, codeOK).stdout; strings.Contains(out, "run: fencelock") {
			t.Errorf("inspect advises to end a session's claim:\n%s", out)
		}
		seq := l.Sequencer().String()
		c.run("renew", seq, "--ttl", "1h").want(t, codeRefused, "belongs to a session")
		c.run("release", seq).want(t, codeRefused, "belongs to a session")
		c.run("check", seq).want(t, codeOK)
	}
}

// A command that ends within milliseconds asks all endpoints before it uses one of them.
func TestCommandsRefuseTwoClusters(t *testing.T) {
	one, other := clustertest.Start(t, 1), clustertest.Start(t, 1)
	seq := strings.TrimSpace(at(one.Endpoint(0)).run("acquire", "a", "--ttl", "1h", "--reason", "x").want(t, codeOK).stdout)
	c := at(one.Endpoint(0), other.Endpoint(0))
	for _, args := range [][]string{
		{"acquire", "a", "--ttl", "1h", "--reason", "x"},
		{"renew", seq},
		{"release", seq},
		{"check", seq},
		{"kv", "put", "a", "key", "value", "--sequencer", seq},
		{"break", "a", "--token", strings.TrimPrefix(seq, "a#")},
		{"semaphore", "s", "--limit", "2"},
		{"auth", "role", "add", "r"},
	} {
		t.Run(args[0], func(t *testing.T) { c.run(args...).want(t, codeFailure, "two clusters") })
	}
}
