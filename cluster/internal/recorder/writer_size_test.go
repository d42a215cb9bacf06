//go:build long

package recorder_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Small writes make large events, which the recorder finds all at once.
func TestFloodStaysWithinBounds(t *testing.T) {
	const locks, perTxn, segmentSize = 2000, 125, 1 << 20
	var blocker string
	members := startCluster(t, 1, func(cfg *cluster.Config) {
		cfg.History.Size = 30 * segmentSize
		blocker = filepath.Join(cfg.DataDir, "history")
		require.NoError(t, os.MkdirAll(cfg.DataDir, 0o700))
		require.NoError(t, os.WriteFile(blocker, nil, 0o600))
	})
	etcd, space := members.Client(t), require.Must(keys.NewSpace(""))(t)
	commit := func(ops []clientv3.Op) int64 {
		return require.Must(etcd.Txn(t.Context()).Then(ops...).Commit())(t).Header.Revision
	}

	claim := keys.ClaimValue{Claimant: keys.Claimant{Owner: strings.Repeat("\x01", 1024)}, Mode: keys.Exclusive}.Encode()
	var refusals []clientv3.Op
	for first := 0; first < locks; first += perTxn {
		var puts, deletes []clientv3.Op
		for i := range perTxn {
			key := space.Claim(fmt.Sprint(first+i), 1, 1)
			puts = append(puts, clientv3.OpPut(key, claim))
			deletes = append(deletes, clientv3.OpDelete(key))
		}
		token := commit(puts)
		commit(deletes)
		for i := range perTxn {
			refusals = append(refusals, clientv3.OpPut(space.Refused(fmt.Sprint(first+i)), fmt.Sprint(token)))
		}
	}
	for ops := range slices.Chunk(slices.Repeat(refusals, 2), perTxn) {
		commit(ops)
	}

	c := newClient(t, client.Config{}, members.Endpoints()...)
	mustHold(t, c, "last", "ann")
	require.NoError(t, os.Remove(blocker))
	awaitHistory(t, c, history.Query{Name: "last"}, "acquired last ann")

	refused := 0
	for _, path := range require.Must(filepath.Glob(filepath.Join(blocker, "*")))(t) {
		text := require.File(t, path)
		refused += strings.Count(text, string(history.Refused))
		if len(text) > 2*segmentSize {
			t.Errorf("got a segment of %d bytes, want at most %d", len(text), 2*segmentSize)
		}
	}
	if refused != locks {
		t.Errorf("got %d refusals, want one for each of %d tokens", refused, locks)
	}
}

// Ordinary locks fill the history, and the members thin it at different points.
func TestBreaksAndActionsOutliveOtherEvents(t *testing.T) {
	size := int64(64 << 10)
	members := startCluster(t, 3, func(cfg *cluster.Config) {
		size += 8 << 10
		cfg.History.Size = size
	})
	c, ctx := newClient(t, client.Config{Owner: "ann"}, members.Endpoints()...), t.Context()
	breakLock := func(name string) {
		require.NoError(t, c.Break(ctx, client.Claim{Lock: name, Token: mustHold(t, c, name, "bob").Token}, "hangs"))
	}

	mustHold(t, c, "old/held", "cy")
	breakLock("old/a")
	require.Must(members.Client(t).RoleAdd(ctx, "team"))(t)
	breakLock("old/b")

	for i := range 50 {
		name := fmt.Sprint("busy/", i)
		require.NoError(t, remote.Release(ctx, core.Of(c), mustHold(t, c, name, strings.Repeat("x", 1000)).ID))
		awaitFile(t, members, 0, `"released","lock":"`+name+`"`) // a segment ends only between two polls
	}
	breakLock("new")
	members.Stop(0)
	members.Restart(0)

	const a, b, recent = "broken old/a bob ann hangs", "broken old/b bob ann hangs", "broken new bob ann hangs"
	kept := history.Query{Kinds: []history.Kind{history.Broken, history.Admin}}
	awaitHistory(t, c, history.Query{Prefix: "old/"}, a, b, "held old/held cy", "no record before")
	awaitHistory(t, c, history.Query{Kinds: []history.Kind{history.Broken, history.Expired}}, a, b, recent, "no record before")
	awaitHistory(t, c, kept, a, "admin", b, recent)

	kept.Limit = 1
	for _, want := range []string{recent, b, "admin", a} {
		kept.Cursor = awaitHistory(t, c, kept, want).Next
	}
	if kept.Cursor != "" {
		t.Errorf("got the cursor %q after the oldest event, want none", kept.Cursor)
	}
}
