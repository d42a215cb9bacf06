//go:build unix

package locks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// importRig is a member with a command line and clients.
type importRig struct {
	t       *testing.T
	cluster *clustertest.Cluster
	cli     clitest.Caller
	etcd    *clientv3.Client
	client  *client.Client
}

func newImportRig(t *testing.T, maxRequestBytes int) importRig {
	t.Parallel()
	c := clustertest.StartConfig(t, clustertest.Config{
		Members: 1, Edit: func(_ int, cfg *cluster.Config) { cfg.MaxRequestBytes = maxRequestBytes },
	})
	cli := clitest.At(c.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")
	return importRig{t, c, cli, c.Client(t), clitest.NewClient(t, c.Endpoints())}
}

// listOf returns an input with one line for each "LOCK KEY VALUE".
func listOf(records ...string) (text string) {
	for _, r := range records {
		f := strings.Fields(r)
		text += fmt.Sprintf(`{"lock": %q, "key": %q, "value": %q, "encoding": "utf-8"}`+"\n", f[0], f[1], f[2])
	}
	return text
}

func (r importRig) run(ctx context.Context, input string, args ...string) clitest.Result {
	r.cli.Stdin = input
	return r.cli.RunContext(ctx, append(append([]string{"kv", "import"}, args...), "-")...)
}

// stored returns the records in a namespace by their keys in etcd.
func (r importRig) stored(namespace string) map[string]string {
	found := map[string]string{}
	for _, kv := range require.Must(r.etcd.Get(r.t.Context(), namespace+"kv/", clientv3.WithPrefix()))(r.t).Kvs {
		found[strings.TrimPrefix(string(kv.Key), namespace+"kv/")] = string(kv.Value)
	}
	return found
}

func (r importRig) want(records ...string) {
	r.t.Helper()
	want := map[string]string{}
	for _, record := range records {
		f := strings.Fields(record)
		want[f[0]+"/@/"+f[1]] = f[2]
	}
	if got := r.stored("fencelock/"); !maps.Equal(got, want) {
		r.t.Errorf("got the records %.40q, want %.40q", got, want)
	}
}

func TestKVImportRestoresEveryByte(t *testing.T) {
	r, ctx := newImportRig(t, 0), clitest.Context(t)
	odd := []string{"\x00", "\xff\xfe", "a/@/b", "@/request/1", "@runs", " \r\n", `"\`, "<\u2028\ufeff\ufffd>", "null", "\xed\xa0\x80"}
	var puts []clientv3.Op
	for i, text := range odd {
		puts = append(puts,
			putOp("odd/é \"<", text, text), putOp("odd", text+strings.Repeat("k", 1000), ""), putOp(fmt.Sprint("odd/", i), "k", text))
	}
	for i := range 250 {
		puts = append(puts, putOp("many", fmt.Sprint(i), "v"), putOp(fmt.Sprint("few/", i/3), fmt.Sprint(i), "v"))
	}
	putAll(t, r.etcd, append(puts, putOp("large", "k", strings.Repeat("\x01", 1200<<10)))...)
	want := r.stored("fencelock/")

	for namespace, flag := range map[string]string{"text/": "--peek", "base64/": "--base64"} {
		exported := r.cli.Run("kv", "list", "--peek", flag, "-o", "json").Want(t, app.ExitOK).Stdout
		r.run(ctx, exported, "--namespace", namespace).Want(t, app.ExitOK).Prints(t, "531 records created, 0 replaced, 0 unchanged\n")
		if got := r.stored(namespace); !maps.Equal(got, want) {
			t.Errorf("%s: got %d records that differ from the %d exported ones", namespace, len(got), len(want))
		}

		before := locktest.Revision(t, r.etcd)
		r.run(ctx, exported, "--namespace", namespace).Want(t, app.ExitOK).Prints(t, "0 records created, 0 replaced, 531 unchanged\n")
		if after := locktest.Revision(t, r.etcd); after != before {
			t.Errorf("the second import made %d commits, want none", after-before)
		}
	}

	file := filepath.Join(t.TempDir(), "one.json")
	require.NoError(t, os.WriteFile(file, []byte(r.cli.Run("kv", "list", "many", "--peek", "-o", "json").Stdout), 0o600))
	r.cli.Run("kv", "import", file).Want(t, app.ExitUsage, "one.json, line 2: the record names no lock")
	r.cli.Run("kv", "import", "copy").Want(t, app.ExitUsage, `"-" for standard input`)
	before := locktest.Revision(t, r.etcd)
	r.cli.Run("kv", "import", "copy", file, "-o", "yaml").Want(t, app.ExitOK).Prints(t, "created: 250\nreplaced: 0\nunchanged: 0\n")
	if commits := locktest.Revision(t, r.etcd) - before; commits > 10 {
		t.Errorf("got %d commits for three batches, want at most 10", commits)
	}

	screen, code := clitest.OnTerminal(t, r.cluster.Endpoint(0), "", nil, "kv", "import", "shown", file)
	if want := "\rimporting 250 records:  40% [============                  ]"; code != app.ExitOK || !strings.Contains(screen, want) {
		t.Errorf("got exit code %d and %q, want a bar such as %q", code, screen, want)
	}
}

func TestKVImportLargestValue(t *testing.T) {
	const limit = 64 << 10
	r, ctx := newImportRig(t, limit), clitest.Context(t)
	held := clitest.Lock(t, r.client, "a")
	largest := sort.Search(limit, func(size int) bool {
		_, err := held.KV().Put(ctx, "k", make([]byte, size+1))
		return errors.Is(err, rpctypes.ErrRequestTooLarge)
	})
	require.Must(held.KV().Delete(ctx, "k"))(t)
	locktest.MustUnlock(t, held)

	records := []string{"a j small", "a k " + strings.Repeat("x", largest), "b k " + strings.Repeat("y", largest)}
	r.run(ctx, listOf(records...)).Want(t, app.ExitOK)
	r.want(records...)
	r.run(ctx, listOf("a j small", "c k "+strings.Repeat("x", limit))).Want(t, app.ExitFailure, "line 2: the record is larger")
}

func TestKVImportChecksBeforeItWrites(t *testing.T) {
	r, ctx := newImportRig(t, 0), clitest.Context(t)
	others := []string{"z l 1", "z m 1"} // between the keys of the input
	old := append([]string{"y k old", "z k old", "z same 1"}, others...)
	r.run(ctx, listOf(old...)).Want(t, app.ExitOK)

	var records []string
	for i := range 60 {
		records = append(records, fmt.Sprintf("a%d k 1", i))
	}
	records = append(records, "z k new", "y k new", "z same 1")
	input := listOf(records...)

	r.run(ctx, input).Want(t, app.ExitFailure,
		`line 61: the record "k" of "z" is stored with another value, and so is 1 more`, "--overwrite")
	r.run(ctx, input[:len(input)-5], "--overwrite").Want(t, app.ExitUsage, "standard input, line 63: the input ends", nothingWritten)
	r.want(old...)

	r.run(ctx, input, "--overwrite").Want(t, app.ExitOK).Prints(t, "60 records created, 2 replaced, 1 unchanged\n")
	r.want(append(records, others...)...)
}

func TestKVImportRespectsHolders(t *testing.T) {
	r, ctx := newImportRig(t, 0), clitest.Context(t)
	input := listOf("a k 1", "b k 1", "c k 1")
	held := clitest.Lock(t, r.client, "b")
	startWaiting := func(ctx context.Context) <-chan clitest.Result {
		locktest.AwaitQueue(t, r.etcd, "b", 1)
		done := make(chan clitest.Result, 1)
		go func() { done <- r.run(ctx, input) }()
		locktest.AwaitQueue(t, r.etcd, "b", 2)
		return done
	}

	// The import has written the other locks, and does not hold them while it waits.
	interruptible, interrupt := context.WithCancel(ctx)
	done := startWaiting(interruptible)
	r.want("a k 1", "c k 1")
	locktest.AwaitQueue(t, r.etcd, "a", 0)
	interrupt()
	(<-done).Want(t, app.ExitFailure, "interrupted", "2 of 3 records", "run the command again")

	r.run(ctx, input, "--wait", "2s").Want(t, app.ExitFailure, `"b"`, "tester", "--wait")

	// The holder writes after the comparison.
	done = startWaiting(ctx)
	require.Must(held.KV().Put(ctx, "k", []byte("holder")))(t)
	locktest.MustUnlock(t, held)
	(<-done).Want(t, app.ExitFailure, `line 2: the record "k" of "b" is stored with another value`)
	r.want("a k 1", "b k holder", "c k 1")

	// A lock that needs no write is not taken, and the caller's own is used.
	clitest.Lock(t, r.client, "a")
	own := clitest.Lock(t, r.client, "b")
	r.run(ctx, input, "--overwrite", "--sequencer", held.Sequencer().String()).Want(t, app.ExitRefused)
	r.cli = r.cli.With(sequencerVariable + "=" + own.Sequencer().String())
	r.run(ctx, input, "--overwrite").Want(t, app.ExitOK)
	r.want("a k 1", "b k 1", "c k 1")
}

func TestKVImportRefusedByTheCluster(t *testing.T) {
	r, ctx := newImportRig(t, 0), clitest.Context(t)
	input := listOf("accounts/1 k 1", "accounts/2 k 2", "orders/1 k 3")

	r.cluster.SetFull(t, true)
	r.run(ctx, input).Want(t, app.ExitFailure, "the cluster's store is full", "0 of 3 records")
	r.cluster.SetFull(t, false)
	r.want()

	for _, command := range []string{"grant auditor --all --read-only", "grant clerk --prefix accounts/", "user add root", "enable"} {
		if got := r.cli.With("FENCELOCK_NEW_PASSWORD=secret").Run(strings.Fields("auth " + command)...); got.Code != app.ExitOK {
			t.Fatalf("auth %s: got %+v, want success", command, got)
		}
	}
	r.cli = r.cli.With("FENCELOCK_CLIENT_PASSWORD=secret")
	r.run(ctx, input, "--user", "auditor").Want(t, app.ExitFailure, "permission denied", `the prefix "accounts/", to read and write`)
	r.run(ctx, input, "--user", "clerk").Want(t, app.ExitFailure, "line 3", `the prefix "orders/"`, nothingWritten)
	r.run(ctx, listOf("accounts/1 k 1", "accounts/2 k 2"), "--user", "clerk").Want(t, app.ExitOK).
		Prints(t, "2 records created, 0 replaced, 0 unchanged\n")
}
