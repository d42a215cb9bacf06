package locks

import (
	"context"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/netfault"
)

func TestKV(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "acct")
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_SEQUENCER=" + held.Sequencer().String())

	c.Run("kv", "put", "acct", "balance", "10").Want(t, app.ExitOK).Prints(t, "")
	c.Run("kv", "get", "acct", "balance").Want(t, app.ExitOK).Prints(t, "10")
	c.Run("kv", "put", "acct", "balance", "--", "-5").Want(t, app.ExitOK).Prints(t, "")
	c.Run("kv", "get", "acct", "balance").Want(t, app.ExitOK).Prints(t, "-5")
	c.Run("kv", "put", "acct", "empty", "").Want(t, app.ExitOK)
	c.Run("kv", "get", "acct", "empty").Want(t, app.ExitOK).Prints(t, "")
	c.Run("kv", "get", "acct", "none").Want(t, app.ExitNotFound, `get "none" of "acct": not found`).Prints(t, "")
	c.Run("kv", "del", "acct", "none").Want(t, app.ExitNotFound, `delete "none" of "acct": not found`)

	piped := c
	piped.Stdin = "line\n\x00\xff"
	piped.Run("kv", "put", "acct", "raw", "-").Want(t, app.ExitOK)
	c.Run("kv", "get", "acct", "raw").Want(t, app.ExitOK).Prints(t, piped.Stdin)

	list := c.Run("kv", "list", "acct").Want(t, app.ExitOK).Stdout
	for i, want := range [][]string{{"KEY", "REVISION", "VALUE"}, {"balance", "", "-5"}, {"empty", "", `""`},
		{"raw", "", `"line\n\x00\xff"`}} {
		cells := strings.Fields(strings.Split(list, "\n")[i])
		if cells[0] != want[0] || cells[2] != want[2] {
			t.Errorf("line %d of the list: %q, want %q", i, cells, want)
		}
	}
	if got := c.Run("kv", "list", "acct", "b").Stdout; strings.Contains(got, "raw") || !strings.Contains(got, "balance") {
		t.Errorf("list of keys with b: %q", got)
	}

	c.Run("kv", "del", "acct", "balance").Want(t, app.ExitOK).Prints(t, "")
	c.Run("kv", "get", "acct", "balance").Want(t, app.ExitNotFound)
}

func TestKVShapes(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "acct")
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_SEQUENCER="+held.Sequencer().String(), "FENCELOCK_OUTPUT=json")
	binary := c
	binary.Stdin = "\xff\x00"

	shape := func(r clitest.Result) map[string]any {
		t.Helper()
		m, ok := clitest.Decode(t, r.Want(t, app.ExitOK).Stdout).(map[string]any)
		if !ok {
			t.Fatalf("%q is no object", r.Stdout)
		}
		if revision, there := m["revision"]; there {
			if s, ok := revision.(string); !ok || s == "" {
				t.Errorf("revision %v, want a string", revision)
			}
			m["revision"] = ""
		}
		return m
	}

	for _, test := range []struct {
		got  clitest.Result
		want map[string]any
	}{
		{c.Run("kv", "put", "acct", "k", "ü"), map[string]any{"key": "k", "revision": ""}},
		{c.Run("kv", "get", "acct", "k"), map[string]any{"key": "k", "value": "ü", "encoding": "utf-8", "revision": ""}},
		{binary.Run("kv", "put", "acct", "\xfe", "-"), map[string]any{"key": "/g==", "key_encoding": "base64", "revision": ""}},
		{c.Run("kv", "get", "acct", "\xfe"),
			map[string]any{"key": "/g==", "key_encoding": "base64", "value": "/wA=", "encoding": "base64", "revision": ""}},
		{c.Run("kv", "del", "acct", "\xfe"), map[string]any{"key": "/g==", "key_encoding": "base64", "deleted": true}},
	} {
		if got := shape(test.got); !reflect.DeepEqual(got, test.want) {
			t.Errorf("got %v, want %v", got, test.want)
		}
	}

	if list, ok := clitest.Decode(t, c.Run("kv", "list", "acct").Stdout).([]any); !ok || len(list) != 1 {
		t.Errorf("list %v, want one record", list)
	}
	c.Run("kv", "list", "acct", "none").Want(t, app.ExitOK, `prefix "none"`).Prints(t, "[]\n")

	yaml := c.Run("kv", "get", "acct", "k", "-o", "yaml").Want(t, app.ExitOK).Stdout
	if !strings.Contains(yaml, "value: ü\n") || !strings.Contains(yaml, "encoding: utf-8\n") || !strings.Contains(yaml, `revision: "`) {
		t.Errorf("as YAML: %q", yaml)
	}
}

// As soon as the next holder reads, the previous holder is refused: the exit code is 3, the
// error names the highest token, and nothing is written.
func TestStaleToken(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	client := clitest.NewClient(t, cluster.Endpoints())
	first := clitest.Lock(t, client, "acct")
	c := clitest.At(cluster.Endpoints()...)
	stale := c.With("FENCELOCK_SEQUENCER=" + first.Sequencer().String())
	stale.Run("kv", "put", "acct", "balance", "10").Want(t, app.ExitOK)

	if err := first.Unlock(clitest.Context(t)); err != nil {
		t.Fatal(err)
	}
	stale.Run("kv", "put", "acct", "balance", "11").Want(t, app.ExitRefused, "not held")

	second := clitest.Lock(t, client, "acct")
	c.Run("kv", "get", "acct", "balance", "--sequencer", second.Sequencer().String()).Want(t, app.ExitOK).Prints(t, "10")
	for _, args := range []string{"put acct balance 99", "get acct balance", "del acct balance", "list acct"} {
		stale.Run(append([]string{"kv"}, strings.Fields(args)...)...).
			Want(t, app.ExitRefused, "stale fencing token", "token "+first.Token().String(),
				"has admitted "+second.Token().String()).Prints(t, "")
	}
	c.Run("kv", "get", "acct", "balance", "--peek").Want(t, app.ExitOK).Prints(t, "10")
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "acct")
	c := clitest.At(cluster.Endpoints()...)
	own := held.Sequencer().String()

	c.Run("kv", "put", "other", "k", "v", "--sequencer", own).
		Want(t, app.ExitRefused, "sequencer of another lock", own, `"other"`)
	c.Run("kv", "put", "acct", "k", "v", "--sequencer", "acct#9223372036854775807").
		Want(t, app.ExitRefused, "never issued", "9223372036854775807")
	c.With("FENCELOCK_SEQUENCER=other#1").Run("kv", "put", "acct", "k", "v", "--sequencer", own).
		Want(t, app.ExitOK) // the flag takes precedence
	c.Run("kv", "get", "acct", "k", "--peek").Want(t, app.ExitOK).Prints(t, "v")
	c.Run("kv", "get", "other", "k", "--peek").Want(t, app.ExitNotFound)
}

// A peek needs no token, ignores existing ones, and does not change the fence.
func TestPeek(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	if _, err := etcd.Put(clitest.Context(t), "fencelock/kv/acct/@/k", "v"); err != nil {
		t.Fatal(err)
	}
	c := clitest.At(cluster.Endpoints()...).With("FENCELOCK_SEQUENCER=another#7")

	c.Run("kv", "get", "acct", "k", "--peek").Want(t, app.ExitOK).Prints(t, "v")
	if got := c.Run("kv", "list", "acct", "--peek").Want(t, app.ExitOK).Stdout; !strings.Contains(got, "k ") {
		t.Errorf("list %q, want the key k", got)
	}
	c.Run("kv", "get", "acct", "k", "--peek", "--namespace", "elsewhere/").Want(t, app.ExitNotFound)

	resp, err := etcd.Get(clitest.Context(t), "fencelock/fence/", clientv3.WithPrefix())
	if err != nil || len(resp.Kvs) != 0 {
		t.Errorf("fences after a peek: %v, %v; want none", resp, err)
	}
}

// interrupting is an input without data that interrupts its reader.
type interrupting struct {
	io.Reader
	interrupt func()
}

func (i interrupting) Read(p []byte) (int, error) {
	i.interrupt()
	return i.Reader.Read(p)
}

// A signal ends a command that is reading its value.
func TestInterruptedInput(t *testing.T) {
	never, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer never.Close()
	defer writer.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	var stderr strings.Builder
	code := clitest.Run(ctx, app.Process{
		Args:  []string{"kv", "put", "g", "k", "-", "--sequencer", "g#1"},
		Stdin: interrupting{never, cancel}, Stdout: io.Discard, Stderr: &stderr,
	})
	clitest.Result{Code: code, Stderr: stderr.String()}.Want(t, app.ExitFailure, "interrupted", "read the value")
}

func TestValueTooLarge(t *testing.T) {
	c := clitest.At(clitest.DeadEndpoint)
	c.Stdin = strings.Repeat("x", maxValueSize+1)
	c.Run("kv", "put", "g", "k", "-", "--sequencer", "g#1").Want(t, app.ExitUsage, "limit of 10485760 bytes")

	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "g")
	c = clitest.At(cluster.Endpoints()...).With("FENCELOCK_SEQUENCER=" + held.Sequencer().String())
	c.Stdin = strings.Repeat("x", 3<<20)
	c.Run("kv", "put", "g", "k", "-").Want(t, app.ExitFailure, "too large for one request")
}

func TestDecodeBase64(t *testing.T) {
	for text, want := range map[string]string{"/wA=": "\xff\x00", "/wA": "\xff\x00", "aGVs\n bG8=\n": "hello", "": ""} {
		if got, err := decodeBase64([]byte(text)); err != nil || string(got) != want {
			t.Errorf("decodeBase64(%q) = %q, %v, want %q", text, got, err, want)
		}
	}
	for _, text := range []string{"!", "a", "_-8="} {
		if got, err := decodeBase64([]byte(text)); err == nil {
			t.Errorf("decodeBase64(%q) = %q, want an error", text, got)
		}
	}
}

// A write without an answer is neither a success nor a failure. The delay leaves time to
// cut the connection after the value was sent and before the answer arrives.
func TestWriteWithoutAnswer(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "acct")
	proxy := netfault.New(t, cluster.Endpoint(0))
	proxy.Delay(time.Second)

	const size = 50 << 10 // fits into HTTP/2's first window of 64 KiB, so it is sent without a pause
	c := clitest.At(proxy.Addr()).With("FENCELOCK_SEQUENCER="+held.Sequencer().String(), "FENCELOCK_CLIENT_REQUEST_TIMEOUT=8s")
	c.Stdin = strings.Repeat("x", size)
	ended := make(chan clitest.Result, 1)
	go func() { ended <- c.Run("kv", "put", "acct", "k", "-") }()

	if err := proxy.AwaitUp(clitest.Context(t), size/2); err != nil {
		t.Fatal(err)
	}
	proxy.Stall()

	r := <-ended
	r.Want(t, app.ExitUncertain, `put "k" of `+held.Sequencer().String(), "outcome unknown", "may have been applied").Prints(t, "")
}
