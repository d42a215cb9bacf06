package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const valueSize = 256 << 10

// An operator gets from a full store to a working one with the commands that the error names.
func TestPurgeFullStore(t *testing.T) {
	members := clustertest.StartConfig(t, clustertest.Config{Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.Quota = 8 << 20 }})
	c, locks := clitest.At(members.Endpoints()...), clitest.NewClient(t, members.Endpoints())
	for _, name := range []string{"logs", "logs2/1", "logs/held"} {
		require.NoError(t, clitest.PutRecord(t, locks, name, 10))
	}
	held := clitest.Lock(t, locks, "logs/held")

	var full error
	for i := 0; full == nil && i < 1000; i++ {
		full = clitest.PutRecord(t, locks, fmt.Sprint("logs/", i), valueSize)
	}
	if !errors.Is(full, rpctypes.ErrNoSpace) || !strings.Contains(full.Error(), "fencelock store purge") {
		t.Fatalf("got %v, want that the store is full, and what to do", full)
	}

	var usage storeUsage
	require.NoError(t, json.Unmarshal([]byte(c.Run("store", "usage", "-o", "json").Want(t, app.ExitOK).Stdout), &usage))
	if len(usage.Groups) != 3 || usage.Groups[0].Name != "logs/" || usage.Groups[0].Bytes < usage.Total.Bytes*9/10 {
		t.Errorf("got %+v, want three groups, and nearly everything in logs/", usage)
	}

	c.Run("store", "purge", "--prefix", "logs/").Want(t, app.ExitUsage, "pass -y")
	out := c.Run("store", "purge", "--prefix", "logs/", "-y").Want(t, app.ExitFailure, "in use", "--force").Stdout
	want := fmt.Sprintf("deleted: %d records", usage.Groups[0].Records-1)
	if !strings.Contains(out, want) || !strings.Contains(out, "logs/held") {
		t.Errorf("got %q, want %q, and logs/held in use", out, want)
	}
	if record, err := held.KV().Get(clitest.Context(t), "k"); err != nil || !record.Found {
		t.Errorf("the record of the held lock: got %v, %v, want it kept", record, err)
	}

	c.Run("store", "purge", "logs/held", "--force", "-y").Want(t, app.ExitOK).
		Prints(t, "deleted: 1 record, 3 keys in all\n"+
			"the NOSPACE alarm is still active: no lock can be taken until you run \"fencelock alarm clear\"\n")
	c.Run("alarm", "clear").Want(t, app.ExitOK)

	if _, err := held.KV().Put(clitest.Context(t), "k", nil); !errors.Is(err, fencing.ErrNotHeld) && !errors.Is(err, client.ErrLost) {
		t.Errorf("a write of the purged holder: got %v, want it refused", err)
	}
	require.NoError(t, clitest.PutRecord(t, locks, "logs/held", 10))
	for _, name := range []string{"logs", "logs2/1"} {
		c.Run("kv", "get", name, "k", "--peek").Want(t, app.ExitOK)
	}
}

// A session's seal stays with the first lock that it took. A forced purge of that name does not
// cost the session its other locks.
func TestForcedPurgeKeepsOtherLocks(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	c, locks := clitest.At(members.Endpoints()...), clitest.NewClient(t, members.Endpoints())
	require.NoError(t, clitest.Lock(t, locks, "orders/1").Unlock(clitest.Context(t)))
	leader := clitest.Lock(t, locks, "payments/leader")

	c.Run("store", "purge", "--prefix", "orders/", "--force", "-y").Want(t, app.ExitOK, "nothing to delete")
	put, err := locks.Etcd().Put(clitest.Context(t), "any", "")
	require.NoError(t, err)
	_, err = locks.Etcd().Compact(clitest.Context(t), put.Header.Revision)
	require.NoError(t, err)

	if _, err := leader.KV().Put(clitest.Context(t), "k", nil); err != nil {
		t.Errorf("a write behind a lock outside the prefix: got %v, want no error", err)
	}
}

// An Update whose view of the records predates a purge starts over, even if it has read none of the purged records.
func TestUpdateStartsOverAfterAPurge(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	c, locks := clitest.At(members.Endpoints()...), clitest.NewClient(t, members.Endpoints())
	require.NoError(t, clitest.PutRecord(t, locks, "a", 1))

	runs := 0
	require.NoError(t, locks.Update(clitest.Context(t), "a", func(_ context.Context, tx kv.Tx) error {
		if _, err := tx.Get("missing"); err != nil {
			return err
		}
		runs++
		if runs == 1 {
			c.Run("store", "purge", "a", "-y").Want(t, app.ExitOK)
		}
		return tx.Put("other", nil)
	}))

	if runs != 2 {
		t.Errorf("the function ran %d times, want 2", runs)
	}
}

// Before each transaction of a forced purge, somebody writes behind the lock.
func TestForcedPurgeOfABusyLock(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	ctx, locks := clitest.Context(t), clitest.NewClient(t, members.Endpoints())
	space, _ := keys.NewSpace("")
	etcd := members.Client(t)
	sent := &recordedTxns{KV: etcd.KV}
	purge := func(name string, write func()) admin.Purged {
		etcd.KV = beforeTxn{sent, write}
		done, err := admin.New(admin.Config{Etcd: etcd}).Purge(ctx, admin.Purge{Space: space, Name: name, Force: true})
		require.NoError(t, err)
		return done
	}

	held := clitest.Lock(t, locks, "held")
	done := purge("held", func() { _, _ = held.KV().Put(ctx, "k", nil) })
	if done.Records != 1 || len(done.InUse) != 0 {
		t.Errorf("against a holder: got %+v, want its record deleted", done)
	}

	// The next holder has written nothing yet, so only its claim tells the purge's duplicates that they are late.
	next := clitest.Lock(t, clitest.NewClient(t, members.Endpoints()), "held")
	sent.replay(t)
	if _, err := next.KV().Put(ctx, "k", nil); err != nil {
		t.Errorf("a write of the next holder after duplicates of the purge: got %v, want no error", err)
	}

	writes := 0
	done = purge("brief", func() {
		writes++
		if writes <= 3 {
			require.NoError(t, clitest.PutRecord(t, locks, "brief", writes))
		}
	})
	if done.Records != 1 || len(done.InUse) != 0 {
		t.Errorf("against three updates: got %+v, want the record deleted", done)
	}

	done = purge("endless", func() { require.NoError(t, clitest.PutRecord(t, locks, "endless", 1)) })
	if done.Keys != 0 || !slices.Equal(done.InUse, []string{"endless"}) {
		t.Errorf("against endless updates: got %+v, want the lock reported as in use", done)
	}
}

// beforeTxn calls a function before each transaction.
type beforeTxn struct {
	clientv3.KV
	call func()
}

func (kv beforeTxn) Txn(ctx context.Context) clientv3.Txn {
	kv.call()
	return kv.KV.Txn(ctx)
}

// recordedTxns keeps its transactions, so that they can be sent again.
type recordedTxns struct {
	clientv3.KV
	txns []clientv3.Txn
}

func (kv *recordedTxns) Txn(ctx context.Context) clientv3.Txn {
	txn := kv.KV.Txn(context.WithoutCancel(ctx))
	kv.txns = append(kv.txns, txn)
	return txn
}

func (kv *recordedTxns) replay(t *testing.T) {
	t.Helper()
	for _, txn := range kv.txns {
		require.Must(txn.Commit())(t)
	}
}

// In a full store, each command for holds works, or says what to do.
func TestHoldsInAFullStore(t *testing.T) {
	members := clustertest.Start(t, 1)
	c := clitest.At(members.Endpoints()...)
	held := strings.TrimSpace(c.Run("acquire", "a", "--ttl", "30m", "--reason", "test").Want(t, app.ExitOK).Stdout)
	members.SetFull(t, true)

	c.Run("acquire", "b", "--ttl", "30m", "--reason", "test").Want(t, app.ExitFailure, "store is full", "fencelock alarm clear")
	c.Run("renew", held, "--ttl", "2h").Want(t, app.ExitFailure, "from 30m0s to 2h0m0s", "store is full", "fencelock alarm clear")
	c.Run("renew", held).Want(t, app.ExitOK)

	_, token, _ := strings.Cut(held, "#")
	c.Run("break", "a", "--token", token, "-y").Want(t, app.ExitOK)
	if got := c.Run("renew", held).Want(t, app.ExitRefused).Stderr; strings.Count(got, held) != 1 {
		t.Errorf("got %q, want the sequencer in it once", got)
	}
}
