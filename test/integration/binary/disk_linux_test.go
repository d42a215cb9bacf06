//go:build system

package binary

import (
	"context"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/program"
)

// mountFreezable mounts a file system that hangs from a call of freeze until a call of thaw. A separate
// shell thaws and unmounts it even if the test dies, because no signal ends a process that
// waits for a disk.
func mountFreezable(t *testing.T) (dir string, freeze, thaw func()) {
	skip.UnlessRoot(t, "mounts a file system")

	const script = `truncate -s 400M "$1" && mkfs.ext4 -q "$1" && mount -o loop "$1" "$0" || exit
		echo; read _ && fsfreeze --freeze "$0" && (echo) && read _
		fsfreeze --unfreeze "$0"; read _; umount --lazy "$0"`
	dir = t.TempDir()
	shell := exec.Command("sh", "-c", script, dir, t.TempDir()+"/image")
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, _ := shell.StdinPipe()
	out, _ := shell.StdoutPipe()
	require.NoError(t, shell.Start())
	t.Cleanup(func() {
		in.Close()
		_ = shell.Wait()
	})

	next := func() { _, _ = io.WriteString(in, "\n") }
	await := func() {
		if _, err := out.Read(make([]byte, 1)); err != nil {
			skip.Test(t, "cannot mount and freeze a file system on a loop device: a container needs --privileged")
		}
	}
	freeze = func() {
		next()
		await()
	}

	await()
	return dir, freeze, next
}

// wantLowDisk checks that the status and the metrics show the small file system of member 0.
func wantLowDisk(t *testing.T, c program.Cluster, metrics string) {
	t.Helper()
	name := c.Args[0][slices.Index(c.Args[0], "--name")+1]
	status := run(t, "status", "--endpoints", c.EndpointList(), "--request-timeout", "30s").want(t, 0).stdout
	row := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` +\w+ +low disk `)
	if !row.MatchString(status) || !strings.Contains(status, "member "+name+": its disk has only ") {
		t.Errorf("got the status\n%s\nwant a warning about the disk of %s", status, name)
	}

	_, text := program.Request(t, http.DefaultClient, "GET", "http://"+metrics+"/metrics")
	_, sample, _ := strings.Cut(text, "\nfencelock_disk_free_bytes ")
	sample, _, _ = strings.Cut(sample, "\n")
	if free, _ := strconv.ParseFloat(sample, 64); !(free > 1<<20 && free < 400<<20) {
		t.Errorf("got %q as the free bytes, want a part of 400 MiB", sample)
	}
}

// The disk of one member hangs. Within 10 s, while it still hangs, that member rejects
// callers, and the others serve them. That disk is also too small, which the member reports.
func TestFrozenDiskAsRoot(t *testing.T) {
	t.Parallel()
	dir, freeze, thaw := mountFreezable(t)
	c, api, metrics := program.NewCluster(t), clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	c.Args[0][slices.Index(c.Args[0], c.Dirs[0])] = dir + "/data"
	c.Args[0] = append(c.Args[0], "--listen-http", api, "--listen-metrics", metrics)
	members := []*program.Process{c.StartMember(t, 0), c.StartMember(t, 1), c.StartMember(t, 2)}
	for _, m := range members {
		m.AwaitLine(t, "ready ")
	}

	locks, err := client.New(client.Config{Endpoints: c.Endpoints[:], RequestTimeout: program.Timeout})
	require.NoError(t, err)
	defer locks.Close()
	work := func() {
		err := locks.Do(t.Context(), "orders", func(ctx context.Context, l *client.Lock) error {
			_, err := l.KV().Put(ctx, "k", nil)
			return err
		})
		if err != nil {
			t.Fatalf("lock, put and unlock: %v", err)
		}
	}
	work()
	wantLowDisk(t, c, metrics)

	freeze()
	frozen := time.Now()
	work()
	for line := ""; !strings.Contains(line, "the disk hangs") && time.Since(frozen) < program.Timeout; {
		line, _ = members[0].AwaitLine(t, "")
	}
	work()
	if took := time.Since(frozen); took > 10*time.Second {
		t.Errorf("service was back after %v, want at most 10s", took)
	}

	defer http.DefaultClient.CloseIdleConnections()
	code, text := program.Request(t, http.DefaultClient, "POST", "http://"+api+"/v1/locks/orders")
	if code != 503 || !strings.Contains(text, "the disk hangs") {
		t.Errorf("the member's HTTP API: got %d %s, want 503 with the reason", code, text)
	}

	thaw()
	for _, m := range members {
		m.Stop(t, syscall.SIGKILL)
	}
}
