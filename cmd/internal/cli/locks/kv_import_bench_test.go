//go:build linux

package locks

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	benchImported = 100_000
	benchPuts     = 2_000 // the loop's rate does not depend on its length
)

// securedCluster is three members in processes of their own, with TLS and users. The user "app" has the prefix "app/".
type securedCluster struct {
	b         *testing.B
	certs     string
	endpoints []string
	members   []*exec.Cmd
}

func (c *securedCluster) command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(c.b.Context(), require.Must(os.Executable())(c.b), args...)
	cmd.Env = []string{
		"FENCELOCK_TEST_MAIN=1", "FENCELOCK_TLS_DIR=" + c.certs, "FENCELOCK_CLIENT_ENDPOINTS=" + strings.Join(c.endpoints, ","),
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m", "FENCELOCK_SERVER_LISTEN_METRICS=off", "FENCELOCK_SERVER_LISTEN_HTTP=off",
	}
	return cmd
}

func (c *securedCluster) run(cmd *exec.Cmd) string {
	out, err := cmd.CombinedOutput()
	if err != nil {
		c.b.Fatalf("%v: %v: %s", cmd.Args, err, out)
	}
	return string(out)
}

func startSecuredCluster(b *testing.B) *securedCluster {
	c := &securedCluster{b: b, certs: b.TempDir()}
	var peers []string
	for range 3 {
		peers = append(peers, clustertest.FreeAddress(b))
		c.endpoints = append(c.endpoints, clustertest.FreeAddress(b))
	}
	c.run(c.command("cert", "create", "--peers", strings.Join(peers, ","), "--client", "root,app"))

	for i, peer := range peers {
		member := c.command("server", "--peers", strings.Join(peers, ","), "--name", peer, "--listen-client", c.endpoints[i],
			"--data-dir", b.TempDir(), "--auth-admins", "root", "--log-level", "error")
		member.Stderr = b.Output() // says why a member does not start
		require.NoError(b, member.Start())
		b.Cleanup(func() { _ = member.Wait() }) // the end of the benchmark's context has killed it
		c.members = append(c.members, member)
	}
	c.run(c.command("auth", "grant", "app", "--prefix", "app/", "--no-password"))
	return c
}

// cost is elapsed time, and the processor time of the members and the client, in seconds.
type cost struct{ elapsed, processor float64 }

// measure adds the cost of f to total. This process counts as the client, together with its finished children.
func (c *securedCluster) measure(total *cost, f func()) {
	used := func() (seconds float64) {
		for _, member := range c.members {
			seconds += require.Must(require.Must(procfs.NewProc(member.Process.Pid))(c.b).Stat())(c.b).CPUTime()
		}
		for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
			var usage syscall.Rusage
			require.NoError(c.b, syscall.Getrusage(who, &usage))
			seconds += time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
		}
		return seconds
	}

	before, began := used(), time.Now()
	f()
	total.elapsed += time.Since(began).Seconds()
	total.processor += used() - before
}

// BenchmarkKVImport lets an import of 100,000 new records from a pipe take turns with a loop of puts in Go, which has one
// client and, if it can, takes its lock only once. Run it with -benchtime 3x.
func BenchmarkKVImport(b *testing.B) {
	for _, perLock := range []int{benchImported, 10, 1} {
		b.Run(fmt.Sprintf("%d per lock", perLock), func(b *testing.B) { benchmarkImport(b, perLock) })
	}
}

func benchmarkImport(b *testing.B, perLock int) {
	ctx, cluster := b.Context(), startSecuredCluster(b)
	c := require.Must(client.New(client.Config{Endpoints: cluster.endpoints, RequestTimeout: time.Minute, TLSFiles: client.TLSFiles{
		CACert: filepath.Join(cluster.certs, "ca.pem"),
		Cert:   filepath.Join(cluster.certs, "app.pem"),
		Key:    filepath.Join(cluster.certs, "app.key"),
	}}))(b)
	defer c.Close()

	putLoop := func(prefix string) {
		for first := 0; first < benchPuts; first += perLock {
			lock := fmt.Sprint(prefix, first)
			if perLock == 1 {
				require.NoError(b, c.Update(ctx, lock, func(_ context.Context, tx kv.Tx) error { return tx.Put("k", []byte("100")) }))
				continue
			}

			l := require.Must(c.Lock(ctx, lock))(b)
			for i := range min(perLock, benchPuts) {
				require.Must(l.KV().Put(ctx, fmt.Sprint("k", i), []byte("100")))(b)
			}
			l.UnlockAsync()
		}
	}

	var puts, imports cost
	var rounds, peakKiB int64
	for b.Loop() {
		rounds++
		path := filepath.Join(b.TempDir(), "records.json")
		file := require.Must(os.Create(path))(b)
		w := bufio.NewWriter(file)
		for i := range benchImported {
			fmt.Fprintf(w, `{"lock": "app/%d/%d", "key": "k%d", "value": "100", "encoding": "utf-8", "revision": "1"}`+"\n",
				rounds, i/perLock, i%perLock)
		}
		require.NoError(b, w.Flush())
		require.Must(file.Seek(0, io.SeekStart))(b)

		cluster.measure(&puts, func() { putLoop(fmt.Sprintf("app/loop%d/", rounds)) })
		cmd := cluster.command("kv", "import", "-", "--user", "app")
		cmd.Stdin = bufio.NewReader(file) // makes it a pipe
		cluster.measure(&imports, func() {
			if got, want := cluster.run(cmd), fmt.Sprint(benchImported, " records created"); !strings.HasPrefix(got, want) {
				b.Fatalf("got %q, want %q", got, want)
			}
		})
		peakKiB = max(peakKiB, cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)
		require.NoError(b, file.Close())
	}

	const scale = benchImported / benchPuts
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(rounds*benchPuts)/puts.elapsed, "puts/s")
	b.ReportMetric(float64(rounds*benchImported)/imports.elapsed, "imported/s")
	b.ReportMetric(scale*puts.elapsed/imports.elapsed, "times-the-rate")
	b.ReportMetric(scale*puts.processor/imports.processor, "times-less-CPU")
	b.ReportMetric(imports.processor/float64(rounds), "CPU-s/import")
	b.ReportMetric(float64(peakKiB)/1024, "peak-MiB")
}
