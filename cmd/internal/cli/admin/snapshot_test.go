package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/internal/test/require"
)

// asProcess returns a command that runs this program in a process of its own.
func asProcess(ctx context.Context, t *testing.T, before []string, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	line := append(append(before, self), args...)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env = append(os.Environ(), "FENCELOCK_TEST_MAIN=1")
	return cmd
}

// fileNames returns the names of the files in a directory. A missing directory has none.
func fileNames(t *testing.T, dir string) string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}

	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return strings.Join(names, " ")
}

func TestSnapshot(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c, dir := clitest.At(cluster.Endpoints()...), t.TempDir()
	held := clitest.Lock(t, clitest.NewClient(t, cluster.Endpoints()), "a/b")
	if _, err := held.KV().Put(clitest.Context(t), "k", []byte("v")); err != nil {
		t.Fatal(err)
	}

	file := filepath.Join(dir, "s.db")
	made := clitest.Decode(t, c.Run("snapshot", "save", file, "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	if made["path"] != file || made["locks"] != 1.0 || made["fences"] != 1.0 || made["keys"] != 4.0 {
		t.Errorf("got %v, want 1 lock, 1 fence, 4 keys in %s", made, file)
	}

	c.Run("snapshot", "save", file).Want(t, app.ExitFailure, "already exists", "--force")
	made = clitest.Decode(t, c.Run("snapshot", "save", file, "--force", "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	c.Run("snapshot", "save", dir).Want(t, app.ExitFailure, "is not a file")
	if got := fileNames(t, dir); got != "s.db" {
		t.Errorf("got %q in the directory, want only the snapshot", got)
	}

	alone := clitest.At(clitest.DeadEndpoint)
	checked := clitest.Decode(t, alone.Run("snapshot", "verify", file, "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	if checked["sha256"] != made["sha256"] || checked["revision"] != made["revision"] {
		t.Errorf("verify: got %v, want what save has said: %v", checked, made)
	}

	// An operator compares the two tables.
	status := clitest.Decode(t, c.Run("status", "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	member := status["members"].([]any)[0].(map[string]any)
	if checked["cluster_id"] != status["cluster_id"] {
		t.Errorf("verify: got the cluster %v, want %v", checked["cluster_id"], status["cluster_id"])
	}
	for _, args := range [][]string{{"snapshot", "verify", file}, {"status"}} {
		table := c.Run(args...).Want(t, app.ExitOK).Stdout
		for _, want := range []any{status["cluster_id"], member["id"], member["name"]} {
			if !strings.Contains(table, want.(string)) {
				t.Errorf("%s: got %s, want %q in it", args[0], table, want)
			}
		}
	}

	alone.Run("snapshot", "verify", filepath.Join(dir, "none")).Want(t, app.ExitFailure, "no such file")
	alone.Run("snapshot", "verify", os.Args[0]).Want(t, app.ExitFailure, "does not look like an etcd database")
	alone.With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=200ms").Run("snapshot", "save", filepath.Join(dir, "t.db")).
		Want(t, app.ExitFailure, "read the cluster's revision", "majority")
}

// If a member does not answer the login, the next one is tried.
func TestSnapshotLogsInAtEachMember(t *testing.T) {
	t.Parallel()
	const next = "127.0.0.1:2"
	c := clitest.At(clitest.DeadEndpoint, next).With("FENCELOCK_CLIENT_PASSWORD=secret", "FENCELOCK_CLIENT_REQUEST_TIMEOUT=200ms")

	c.Run("snapshot", "save", filepath.Join(t.TempDir(), "s.db"), "--user", "root").Want(t, app.ExitFailure, "connect to "+next)
}

// The command printed for the other hosts produces the same bytes there.
func TestSnapshotRestorePrintsTheOtherCommands(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	c, dir := clitest.At(cluster.Endpoints()...), t.TempDir()
	t.Chdir(dir)
	c.Run("snapshot", "save", "s.db").Want(t, app.ExitOK)

	out := c.Run("snapshot", "restore", "s.db", "--data-dir", "m 1", "-o", "json").Want(t, app.ExitOK).Stdout
	first := clitest.Decode(t, out).(map[string]any)
	words := strings.Fields(strings.NewReplacer("FILE", "s.db", "DIR", "m2").Replace(first["others"].(string)))
	second := clitest.Decode(t, c.Run(append(words[1:], "-o", "json")...).Want(t, app.ExitOK).Stdout).(map[string]any)
	if first["sha256"] != second["sha256"] || first["floor"] != second["floor"] {
		t.Errorf("got %v and %v, want the same", first, second)
	}

	const floor = "4000000000000000"
	text := c.Run("snapshot", "restore", "s.db", "--data-dir", "m3", "--token-floor", floor).Want(t, app.ExitOK).Stdout
	for _, want := range []string{
		"above " + floor,
		"snapshot restore FILE --data-dir DIR --token-floor " + floor,
		"Deleted users, revoked rights and old passwords are back", "--at-most-once skip all ticks until now",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("got %q, want it to contain %q", text, want)
		}
	}
	for line := range strings.SplitSeq(text, "\n") {
		if line != "" && !strings.HasPrefix(line, "  fencelock ") && !strings.ContainsAny(line[len(line)-1:], ".:") {
			t.Errorf("got the line %q, want whole sentences, which a terminal wraps at its own width", line)
		}
	}

	c.Run("snapshot", "restore", "s.db", "--data-dir", "m3").Want(t, app.ExitFailure, "not empty", "origin.db", "--data-dir")
	c.Run("snapshot", "restore", "s.db", "--data-dir", "m4", "--token-floor", "1").Want(t, app.ExitFailure, "must be above")
	c.Run("snapshot", "restore", "s.db", "--data-dir", "m4", "--token-floor", "0").Want(t, app.ExitUsage, "--token-floor 0")
	c.Run("snapshot", "restore", "none", "--data-dir", "m4").Want(t, app.ExitFailure, "no such file")
	uncreatable := "/proc/fencelock" // even for root
	if runtime.GOOS == "darwin" {
		uncreatable = "/System/fencelock"
	}
	c.Run("snapshot", "restore", "s.db", "--data-dir", uncreatable).Want(t, app.ExitFailure, uncreatable)
	if got, want := fileNames(t, dir), "m 1 m2 m3 s.db"; got != want {
		t.Errorf("got %q in the directory, want %q", got, want)
	}
}

// A restore tolerates the lost+found at a volume's root, and leaves nothing behind if the stream ends early.
func TestSnapshotRestoreFromStandardInput(t *testing.T) {
	c, dir := clitest.At(clustertest.Start(t, 1).Endpoints()...), t.TempDir()
	file, volume := filepath.Join(dir, "s.db"), filepath.Join(dir, "volume")
	require.NoError(t, os.MkdirAll(filepath.Join(volume, "lost+found"), 0o700))
	c.Run("snapshot", "save", file).Want(t, app.ExitOK)
	whole := require.File(t, file)

	for _, cut := range []int{0, len(whole) / 2, len(whole) - 32} {
		c.Stdin = whole[:cut]
		c.Run("snapshot", "restore", "-", "--data-dir", volume).Want(t, app.ExitFailure)
		if got := fileNames(t, volume); got != "lost+found" {
			t.Errorf("after %d bytes: got %q in the directory, want only lost+found", cut, got)
		}
	}

	c.Stdin = whole
	out := c.Run("snapshot", "restore", "-", "--data-dir", volume).Want(t, app.ExitOK).Stdout
	if want := "fencelock snapshot restore - --data-dir "; !strings.Contains(out, want) {
		t.Errorf("got %q, want %q in it", out, want)
	}
	if got, want := fileNames(t, volume), "lost+found origin.db origin.json"; got != want {
		t.Errorf("got %q in the directory, want %q", got, want)
	}
}

// If one of several endpoints is cut off, the next one is used.
func TestSnapshotSavePassesOverACutOffMember(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 3)
	cluster.Isolate(0)
	resp, err := cluster.MemberClient(t, 1).Put(clitest.Context(t), "k", "v")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	alone := clitest.At(cluster.Endpoint(0)).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=1s")
	alone.Run("snapshot", "save", filepath.Join(dir, "s.db")).Want(t, app.ExitFailure, "read the cluster's revision")
	if got := fileNames(t, dir); got != "" {
		t.Errorf("left %q", got)
	}

	made := clitest.Decode(t, clitest.At(cluster.Endpoints()...).With("FENCELOCK_CLIENT_REQUEST_TIMEOUT=2s").
		Run("snapshot", "save", filepath.Join(dir, "s.db"), "-o", "json").Want(t, app.ExitOK).Stdout).(map[string]any)
	if got, want := made["revision"], fmt.Sprint(resp.Header.Revision); got != want {
		t.Errorf("got revision %v, want %v", got, want)
	}
	cluster.Heal(0)
}

// A process that is stopped by SIGTERM reports that, and leaves nothing behind.
func TestSnapshotSaveInterrupted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	cmd := asProcess(t.Context(), t, nil, "snapshot", "save", filepath.Join(dir, "s.db"),
		"--endpoints", silent.Addr().String(), "--request-timeout", "1m")
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	conn, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()

	if cmd.ProcessState.ExitCode() != app.ExitFailure || !strings.Contains(out.String(), "interrupted") || fileNames(t, dir) != "" {
		t.Errorf("exit code %d, %q, left %q; want %d, interrupted, nothing",
			cmd.ProcessState.ExitCode(), out.String(), fileNames(t, dir), app.ExitFailure)
	}
}

// Users and their rights are part of the snapshot, and are in force after a restore.
func TestSnapshotOfAClusterWithUsers(t *testing.T) {
	old := clustertest.Start(t, 1)
	mustEnableAuth(t, old, "secret")
	c, file := clitest.At(old.Endpoints()...), filepath.Join(t.TempDir(), "s.db")
	c.Run("snapshot", "save", file).Want(t, app.ExitFailure, "user name is empty", "log in with --user")
	c.With("FENCELOCK_CLIENT_PASSWORD=secret").Run("snapshot", "save", file, "--user", "root").Want(t, app.ExitOK)

	cfg := clustertest.Configs(t, clustertest.Config{Members: 1})[0]
	c.Run("snapshot", "restore", file, "--data-dir", cfg.DataDir).Want(t, app.ExitOK)

	m, err := cluster.Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = hooks.Of(m).Kill() }()

	again := clitest.At(cfg.ListenClient...)
	again.Run("locks").Want(t, app.ExitFailure, "user name is empty")
	again.With("FENCELOCK_CLIENT_PASSWORD=wrong").Run("locks", "--user", "root").Want(t, app.ExitFailure, "authentication failed")
	again.With("FENCELOCK_CLIENT_PASSWORD=secret").Run("locks", "--user", "root").Want(t, app.ExitOK)
}

// A full store can be saved. If the members' data differ, the error says so.
func TestSnapshotSaveUnderAnAlarm(t *testing.T) {
	t.Parallel()
	members := clustertest.Start(t, 1)
	c, file := clitest.At(members.Endpoints()...), filepath.Join(t.TempDir(), "s.db")
	members.SetFull(t, true)
	c.Run("snapshot", "save", file).Want(t, app.ExitOK)
	members.SetFull(t, false)

	maintenance := pb.NewMaintenanceClient(members.Client(t).ActiveConnection())
	raise := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT}
	var r clitest.Result
	await(t, "a snapshot is refused", func() bool { // the member ends this alarm as soon as it has compared its data
		_, err := maintenance.Alarm(clitest.Context(t), raise)
		require.NoError(t, err)
		r = c.Run("snapshot", "save", file, "--force")
		return r.Code != app.ExitOK
	})

	r.Want(t, app.ExitFailure, "alarm CORRUPT")
	if strings.Contains(r.Stderr, "majority") {
		t.Errorf("got %q, want no question about a majority", r.Stderr)
	}
}

// await polls a condition until a deadline.
func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	require.Eventually(t, clitest.Timeout, 50*time.Millisecond, what, holds)
}
