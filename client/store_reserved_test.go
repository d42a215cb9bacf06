package client_test

import (
	"context"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestKeyOfARunCanBeReadAndDeletedButNotPut(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	c, ctx := newClient(t, cluster, "a"), bounded(t)
	require.Must(cluster.Client(t).Put(ctx, "fencelock/kv/orders/@/@run", "old"))(t)

	ignoresTheError := func(_ context.Context, tx kv.Tx) error {
		_ = tx.Put("@run", []byte("new"))
		return tx.Put("other", nil)
	}
	wantError(t, "an update without the lock", c.Update(ctx, "orders", ignoresTheError), client.ErrInvalidName)

	l := mustLock(t, c, "orders")
	for _, records := range []kv.KV{l.KV(), require.Must(c.KV(l.Sequencer()))(t)} {
		wantError(t, "a put", errOf(records.Put(ctx, "@run", []byte("new"))), client.ErrInvalidName)
		wantError(t, "an update", records.Update(ctx, ignoresTheError), client.ErrInvalidName)
	}
	if got := require.Must(l.KV().Get(ctx, "@run"))(t).Value; string(got) != "old" {
		t.Errorf("got %q, want the stored value", got)
	}
	if !require.Must(l.KV().Delete(ctx, "@run"))(t) {
		t.Error("got no deletion, want the stored record to be deleted")
	}

	// Every key that is accepted is listed.
	similar := []string{"@", "@/request/1", "@RUN", "@broken/1", "@run ", "@run/1", "@runs", "@seal", "a/@/@run"}
	for _, key := range similar {
		require.Must(l.KV().Put(ctx, key, nil))(t)
	}
	var all []kv.LockRecord
	for record, err := range c.PeekAll(ctx, "orders") {
		require.NoError(t, err)
		all = append(all, record)
	}
	if listed := require.Must(l.KV().List(ctx, ""))(t); len(listed) != len(similar) || len(all) != len(similar) {
		t.Errorf("got %v and %v, want %q", listed, all, similar)
	}
}
