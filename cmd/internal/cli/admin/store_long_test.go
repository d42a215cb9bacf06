//go:build long

package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// "store usage" and "store purge" cover every key that the user of a prefix can write, across several pages and commits.
func TestStoreUsageAndPurge(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	c, etcd := clitest.At(members.Endpoints()...), members.Client(t)
	kept := []string{
		"fencelock/fence/a/@/request/1", "fencelock/kv/a/@/k", "fencelock/lock/a/@/1-0", "fencelock/semaphore/a/@limit", "other/kv/a/1/@/k",
	}
	all := append([]string{"fencelock/kv/a/b/stray", "fencelock/semaphore/a/s/@limit", "fencelock/lock/a/b/1/@seal/1/0"}, kept...)
	all = append(all, "fencelock/fence/a/c/@/request/\xff/@seal/1/@/")
	for i := range 300 {
		all = append(all, fmt.Sprintf("fencelock/kv/a/b/%03d/@/k", i))
	}
	for _, key := range all {
		_, err := etcd.Put(clitest.Context(t), key, strings.Repeat("x", 1024-len(key)))
		require.NoError(t, err)
	}

	c.Run("store", "usage").Want(t, app.ExitOK).Prints(t, `NAME         SIZE        SHARE   RECORDS   IDS   KEYS
a/           304.0 KiB   98%     300       1     304
a            4.0 KiB     1%      1         1     4
other/ (*)   1.0 KiB     0%      0         0     1
(total)      309.0 KiB   100%    301       2     309
(*) keys outside the namespace; if they are locks, run this again with their --namespace
`)
	c.Run("store", "usage", "a/", "--top", "1").Want(t, app.ExitOK).Prints(t, `NAME       SIZE        SHARE   RECORDS   IDS   KEYS
a/b/       302.0 KiB   99%     300       0     302
(2 more)   2.0 KiB     1%      0         1     2
(total)    304.0 KiB   100%    300       1     304
`)

	c.Run("store", "purge", "a/", "-y").Want(t, app.ExitUsage, "--prefix a/")
	c.Run("store", "purge", "--prefix", "", "-y").Want(t, app.ExitUsage, "either NAME or --prefix")
	c.Run("store", "purge", "--prefix", "a/", "--force", "-y").Want(t, app.ExitOK).Prints(t, "deleted: 300 records, 304 keys in all\n")

	resp, err := etcd.Get(clitest.Context(t), "", clientv3.WithPrefix())
	require.NoError(t, err)
	var left []string
	for _, kv := range resp.Kvs {
		left = append(left, string(kv.Key))
	}
	if want := append([]string{keys.AuditKey}, kept...); !slices.Equal(left, want) {
		t.Errorf("got keys %q, want %q", left, want)
	}
}

// A large lock is purged in batches, and cannot be acquired between them, whether or not the store is full.
func TestPurgeOfALargeLock(t *testing.T) {
	t.Parallel()
	const records, prefix = 31_000, "fencelock/kv/a/@/"
	for _, full := range []bool{false, true} {
		members := clustertest.Start(t, 1)
		ctx, locks, etcd := clitest.Context(t), clitest.NewClient(t, members.Endpoints()), members.Client(t)
		require.NoError(t, clitest.PutRecord(t, locks, "a", 1))
		putKeys(t, etcd, prefix, records)
		if _, err := etcd.Delete(ctx, prefix, clientv3.WithPrefix()); !errors.Is(err, rpctypes.ErrRequestTooLarge) {
			t.Fatalf("deleting all records at once: got %v, want it refused", err)
		}

		count := func(prefix string) int64 {
			resp, err := etcd.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			require.NoError(t, err)
			return resp.Count
		}
		if full {
			members.SetFull(t, true)
		}

		purger := members.Client(t)
		sent := &recordedTxns{KV: purger.KV}
		partial := 0
		purger.KV = beforeTxn{sent, func() {
			if count(prefix) > records {
				return
			}
			partial++
			claims, fences := count("fencelock/lock/a/@/"), count("fencelock/fence/a")
			if closed := (full && fences == 0) || claims == 1; !closed {
				t.Errorf("full %v: got %d claims and %d fences between batches, want the lock closed", full, claims, fences)
			}
		}}

		space, _ := keys.NewSpace("")
		done, err := admin.New(admin.Config{Etcd: purger}).Purge(ctx, admin.Purge{Space: space, Name: "a"})
		require.NoError(t, err)

		left := count(prefix) + count("fencelock/lock/a/@/") + count("fencelock/fence/a")
		if done.Records != records+1 || partial == 0 || left != 0 {
			t.Errorf("full %v: got %+v after %d batches, with %d keys left, want everything deleted in batches", full, done, partial, left)
		}

		// Late duplicates neither close the lock again, nor delete what has been written since.
		if full {
			members.SetFull(t, false)
		}
		sent.replay(t)
		if claims := count("fencelock/lock/a/@/"); claims != 0 {
			t.Fatalf("full %v: got %d claims after duplicates of the purge, want none", full, claims)
		}

		require.NoError(t, clitest.PutRecord(t, locks, "a", 1))
		sent.replay(t)
		if got := count(prefix); got != 1 {
			t.Errorf("full %v: got %d records after duplicates of the purge, want the new one", full, got)
		}
	}
}

// A lock that has only request IDs is purged in batches too, even if the first one expires meanwhile.
func TestPurgeOfManyRequestIDs(t *testing.T) {
	t.Parallel()
	const ids, prefix = 11_000, "fencelock/fence/a/b/@/request/\xff"
	space, _ := keys.NewSpace("")
	for _, full := range []bool{false, true} {
		members := clustertest.Start(t, 1)
		ctx, etcd, purger := clitest.Context(t), members.Client(t), members.Client(t)
		putKeys(t, etcd, prefix, ids)
		if full {
			members.SetFull(t, true)
		}

		left := int64(ids)
		count := func() {
			now := require.Must(etcd.Get(ctx, "fencelock/", clientv3.WithPrefix(), clientv3.WithCountOnly()))(t).Count
			if left-now > 5_000 {
				t.Errorf("full %v: got %d keys deleted at once, want batches", full, left-now)
			}
			left = now
		}
		purger.KV = beforeTxn{purger.KV, func() {
			count()
			require.Must(etcd.Delete(ctx, prefix+"0"))(t)
			count()
		}}

		done, err := admin.New(admin.Config{Etcd: purger}).Purge(ctx, admin.Purge{Space: space, Name: "a/", Prefix: true})
		require.NoError(t, err)
		count()
		if done.Keys != ids-1 || done.Records != 0 || len(done.InUse) != 0 || left != 0 {
			t.Errorf("full %v: got %+v with %d keys left, want all IDs deleted", full, done, left)
		}
	}
}

// putKeys puts n keys with a prefix, where n is a multiple of 125.
func putKeys(t *testing.T, etcd *clientv3.Client, prefix string, n int) {
	t.Helper()
	var puts []clientv3.Op
	for i := range n {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, i), ""))
		if len(puts) == 125 {
			_, err := etcd.Txn(clitest.Context(t)).Then(puts...).Commit()
			require.NoError(t, err)
			puts = nil
		}
	}
}

// After an interrupted purge, not even the last holder can read the remaining records. The next purge deletes them.
func TestInterruptedPurgeIsResumed(t *testing.T) {
	t.Parallel()
	const records, prefix = 11_000, "fencelock/kv/a/@/"
	for _, full := range []bool{false, true} {
		members := clustertest.Start(t, 1)
		locks, etcd := clitest.NewClient(t, members.Endpoints()), members.Client(t)
		held := clitest.Lock(t, locks, "a")
		_, err := held.KV().Put(clitest.Context(t), "k", nil) // its key comes last
		require.NoError(t, err)
		putKeys(t, etcd, prefix, records)
		clitest.Lock(t, locks, "kv/b") // its claim looks like a record without a fence, in the namespace "fencelock/lock/"
		if full {
			members.SetFull(t, true)
		}

		left := func() int64 {
			resp, err := etcd.Get(clitest.Context(t), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			require.NoError(t, err)
			return resp.Count
		}
		wantClosed := func() {
			ctx := clitest.Context(t)
			if _, err := held.KV().Get(ctx, "k"); err == nil {
				t.Errorf("full %v: the former holder has read one of %d records that are left", full, left())
			}
			if _, err := locks.TryLock(ctx, "a"); !errors.Is(err, client.ErrLocked) && !errors.Is(err, rpctypes.ErrNoSpace) {
				t.Errorf("full %v: got %v with %d records left, want the lock refused", full, err, left())
			}
			err := locks.Update(ctx, "a", func(_ context.Context, tx kv.Tx) error {
				_, err := tx.Get("k")
				return err
			})
			if !errors.Is(err, client.ErrLocked) && !errors.Is(err, rpctypes.ErrNoSpace) {
				t.Errorf("full %v: got %v with %d records left, want the update refused", full, err, left())
			}
		}
		space, _ := keys.NewSpace("")
		purge := func(ctx context.Context, force bool, beforeEach func()) (admin.Purged, error) {
			purger := members.Client(t)
			purger.KV = beforeTxn{purger.KV, beforeEach}
			return admin.New(admin.Config{Etcd: purger}).Purge(ctx, admin.Purge{Space: space, Name: "a", Force: force})
		}

		ctx, interrupt := context.WithCancel(clitest.Context(t))
		first, err := purge(ctx, true, func() {
			if left() <= records {
				interrupt()
			}
		})
		interrupt()
		if err == nil || first.Records == 0 || left() == 0 {
			t.Fatalf("full %v: got %+v, %v, want the purge interrupted after a batch", full, first, err)
		}

		if full {
			clitest.At(members.Endpoints()...).Run("alarm", "clear", "--namespace", "other/").
				Want(t, app.ExitFailure, `the purge of the lock "a" in the namespace "fencelock/" is unfinished`, "fencelock store purge")
		}
		wantClosed()

		second, err := purge(clitest.Context(t), false, func() {
			if left() > 0 {
				wantClosed()
			}
		})
		if err != nil || first.Records+second.Records != records+1 || len(second.InUse) > 0 {
			t.Fatalf("full %v: got %+v, and then %+v, %v, want %d records deleted", full, first, second, err, records+1)
		}

		if full {
			clitest.At(members.Endpoints()...).Run("alarm", "clear").Want(t, app.ExitOK)
		}
		if record, err := clitest.Lock(t, locks, "a").KV().Get(clitest.Context(t), "k"); err != nil || record.Found {
			t.Errorf("full %v: the next holder got %v, %v, want no record", full, record, err)
		}
	}
}
