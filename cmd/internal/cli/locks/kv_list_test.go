//go:build unix

package locks

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"sigs.k8s.io/yaml"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func putOp(lock, key, value string) clientv3.Op {
	return clientv3.OpPut("fencelock/kv/"+lock+"/@/"+key, value)
}

func putAll(t *testing.T, etcd *clientv3.Client, puts ...clientv3.Op) {
	t.Helper()
	for batch := range slices.Chunk(puts, 100) {
		require.Must(etcd.Txn(t.Context()).Then(batch...).Commit())(t)
	}
}

func TestKVListNeedsOnlyItsPrefix(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	putAll(t, cluster.Client(t),
		putOp("accounts", "balance", "parent"), putOp("accounts2/1", "balance", "neighbor"), putOp("orders/1", "total", "3"),
		putOp("accounts/1", "balance", "90"), putOp("accounts/1", "name", "Ann"), putOp("accounts/b", "balance", "110"))

	anyone := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")
	for _, command := range []string{
		"grant auditor --prefix accounts/ --read-only", "grant clerk --prefix orders/", "grant clerk --prefix accounts2/",
		"user add root", "enable",
	} {
		if r := anyone.With("FENCELOCK_NEW_PASSWORD=secret").Run(strings.Fields("auth " + command)...); r.Code != app.ExitOK {
			t.Fatalf("auth %s: got exit code %d, want success: %s", command, r.Code, r.Stderr)
		}
	}
	list := func(user string, args ...string) clitest.Result {
		return anyone.With("FENCELOCK_CLIENT_USER="+user, "FENCELOCK_CLIENT_PASSWORD=secret").
			Run(append([]string{"kv", "list", "--peek"}, args...)...)
	}

	list("auditor", "accounts/").Want(t, app.ExitOK).Prints(t, `LOCK         KEY       VALUE
accounts/1   balance   90
accounts/1   name      Ann
accounts/b   balance   110
`)
	list("auditor", "accounts/", "bal").Want(t, app.ExitOK).Prints(t, `LOCK         KEY       VALUE
accounts/1   balance   90
accounts/b   balance   110
`)
	list("clerk").Want(t, app.ExitOK).Prints(t, `LOCK          KEY       VALUE
accounts2/1   balance   neighbor
orders/1      total     3
`)
	list("auditor", "orders/").Want(t, app.ExitFailure, `the prefix "orders/"`).Prints(t, "")
}

// beforeWrite is standard output that calls a function before each write.
type beforeWrite struct {
	strings.Builder
	do func()
}

func (w *beforeWrite) Write(p []byte) (int, error) {
	w.do()
	return w.Builder.Write(p)
}

func TestKVListInParts(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m")

	// The first part ends with a value that YAML writes as a block, and is printed before the last page is read.
	type listed struct{ Lock, Key, Value string }
	var want []listed
	var puts []clientv3.Op
	for i := range 2 * partRecords {
		r := listed{fmt.Sprintf("accounts/%04d", i), "k", fmt.Sprint(i)}
		if i == partRecords-1 {
			r.Value = "a\n\n"
		}
		want = append(want, r)
		puts = append(puts, putOp(r.Lock, r.Key, r.Value))
	}
	odd := listed{"accounts/odd", "k", "\x00\x7f\u0085\u2028\ufeff\uffff"}
	want = append(want, odd)
	putAll(t, etcd, append(puts, putOp(odd.Lock, odd.Key, odd.Value))...)

	parsers := map[string]func([]byte, any) error{
		"json": json.Unmarshal,
		"yaml": func(text []byte, v any) error { return yaml.Unmarshal(text, v) },
	}
	for _, format := range []string{"table", "json", "yaml"} {
		args := []string{"kv", "list", "accounts/", "--peek", "-o", format}
		whole := c.Run(args...).Want(t, app.ExitOK).Stdout

		var stderr strings.Builder
		stdout := &beforeWrite{do: func() {
			putAll(t, etcd, putOp("other", "k", ""))
			require.Must(etcd.Compact(t.Context(), locktest.Revision(t, etcd)))(t)
		}}
		code := clitest.Run(clitest.Context(t), app.Process{Args: args, Env: c.Env, Stdout: stdout, Stderr: &stderr})
		clitest.Result{Code: code, Stderr: stderr.String()}.Want(t, app.ExitFailure, "compacted", "start over")
		if !strings.HasSuffix(stdout.String(), "\n"+output.IncompleteLine) {
			t.Errorf("%s: got %d bytes that do not end with %q", format, stdout.Len(), output.IncompleteLine)
		}

		if format == "table" {
			if lines := strings.Count(whole, "\n"); lines != len(want)+1 || strings.Count(whole, "LOCK") != 1 {
				t.Errorf("got a table of %d lines, want one header and %d records", lines, len(want))
			}
			continue
		}
		var got []listed
		if err := parsers[format]([]byte(whole), &got); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %d records and %v, want the %d that were stored", format, len(got), err, len(want))
		}
		if err := parsers[format]([]byte(stdout.String()), &got); err == nil {
			t.Errorf("%s: the incomplete list was parsed as %d records, want an error", format, len(got))
		}
	}
}

func TestKVListHoldsFewLargeValues(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	for _, key := range []string{"a", "b", "c"} {
		putAll(t, cluster.Client(t), putOp("files/1", key, strings.Repeat("x", partBytes)))
	}

	parts := 0
	stdout := &beforeWrite{do: func() { parts++ }}
	code := clitest.Run(clitest.Context(t), app.Process{
		Args:   []string{"kv", "list", "files/1", "--peek", "-o", "json", "--request-timeout", "1m"},
		Env:    clitest.At(cluster.Endpoints()...).Env,
		Stdout: stdout, Stderr: t.Output(),
	})
	if code != app.ExitOK || parts != 3 {
		t.Errorf("got exit code %d and %d parts, want success and a part for each value", code, parts)
	}
}

// Wide and hostile records neither hide a balance nor control the terminal.
func TestKVListOnATerminal(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	putAll(t, cluster.Client(t),
		putOp("accounts/alice", "balance", "12345"),
		putOp("accounts/alice", strings.Repeat("k", 36), strings.Repeat("v", 36)),
		putOp("accounts/bob", "\x1b[2J", "\x1b[2J"+strings.Repeat("long ", 1000)))

	screen, code := clitest.OnTerminal(t, cluster.Endpoint(0), "", []string{"NO_COLOR=1"}, "kv", "list", "accounts/", "--peek")
	if code != app.ExitOK || !strings.Contains(screen, "12345") || strings.Contains(screen, "\x1b") || len(screen) > 500 {
		t.Errorf("got exit code %d and %q, want the balance, and the rest quoted and cut", code, screen)
	}
}
