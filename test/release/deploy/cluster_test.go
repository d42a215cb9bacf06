//go:build system

package deploy

import (
	"context"
	"errors"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// TestContainers holds one lock through a series of container faults. After each fault
// it writes behind the lock's fence, and logs how long that took.
func TestContainers(t *testing.T) {
	needDocker(t)
	outside := newHost(t)
	t.Run("docker run", outside.wantSingleMember)
	c := startContainers(t, outside)
	t.Run("seen from the host", func(t *testing.T) { outside.wantVisible(t, c) })
	h := newHolder(t, c)

	t.Run("hardened", func(t *testing.T) { c.wantHardened(t) })
	t.Run("public CAs", func(t *testing.T) { mustRun(t, "docker", "cp", c.id(t, "m1")+":"+publicCAs, t.TempDir()) })
	t.Run("licenses", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "licenses")
		mustRun(t, "docker", "cp", c.id(t, "m1")+":"+licenses, file)
		if got, want := require.File(t, file), "the licenses\n"; got != want {
			t.Errorf("got %q, want %q, which the builder has printed", got, want)
		}
	})

	for _, fault := range []struct{ inject, undo string }{
		{"kill", "start"},
		{"network disconnect NET", "network connect --alias=NAME NET"},
		{"pause", "unpause"},
	} {
		t.Run("leader: "+fault.inject, func(t *testing.T) {
			leader := h.leader(t)
			id := c.id(t, leader)
			names := strings.NewReplacer("NET", c.network(), "NAME", leader)
			docker := func(args string) { mustRun(t, strings.Fields("docker "+names.Replace(args)+" "+id)...) }
			h.write(t, "fault of the leader", func() { docker(fault.inject) })
			docker(fault.undo)
			c.awaitHealth(t, leader)
		})
	}

	t.Run("all restarted", func(t *testing.T) {
		h.write(t, "restart of all", func() { mustRun(t, c.compose("restart")...) })
		for _, member := range members {
			c.awaitHealth(t, member)
		}
	})
	t.Run("volume gone", func(t *testing.T) { c.wantRefused(t, h) })

	h.release(t)
}

// wantHardened checks that every member runs without privileges, can write only to its volume, and passes the health check.
func (c *containers) wantHardened(t *testing.T) {
	for _, member := range members {
		id := c.id(t, member)
		const format = "{{.Config.User}} {{.HostConfig.ReadonlyRootfs}} {{.HostConfig.CapDrop}} " +
			"{{.HostConfig.SecurityOpt}} {{.HostConfig.RestartPolicy.Name}}"
		if got, want := inspect(t, id, format), "65532:65532 true [ALL] [no-new-privileges:true] unless-stopped"; got != want {
			t.Errorf("%s runs with %s, want %s", member, got, want)
		}
		if out := mustRun(t, "docker", "exec", id, "/fencelock", "health", "--live"); out != "alive" {
			t.Errorf("the image's health check says %q of %s, want alive", out, member)
		}
	}
}

// wantRefused removes a container together with its volume. The same command then
// starts a member that must not join: it has forgotten what it voted for.
func (c *containers) wantRefused(t *testing.T, h *holder) {
	id := c.id(t, "m3")
	h.write(t, "loss of a container and its volume", func() {
		mustRun(t, "docker", "rm", "--force", "--volumes", id)
		mustRun(t, "docker", "volume", "rm", c.project+"_m3")
	})

	mustRun(t, c.compose("up", "--no-build", "--detach", "m3")...)
	id = c.id(t, "m3")
	require.Eventually(t, testTimeout, poll, "m3 is refused", func() bool {
		out, err := run(t.Context(), testTimeout, nil, "sh", "-c", `docker logs "$0" 2>&1`, id)
		return err == nil && strings.Contains(out, "member replace")
	})

	if strings.HasSuffix(inspect(t, id, "{{.State.Status}} {{.State.Health.Status}}"), " healthy") {
		t.Error("a member without its data is healthy, want it refused")
	}
	h.write(t, "refusal of a member", func() {})
}

type holder struct {
	containers *containers
	client     *client.Client
	lock       *client.Lock
	writes     int
}

func newHolder(t *testing.T, c *containers) *holder {
	t.Helper()
	// The TTL outlasts the slowest fault, which is a full restart with two elections.
	lockClient, err := client.New(client.Config{Endpoints: c.endpoints(), TTL: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = lockClient.Close() })

	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	l, err := lockClient.Lock(ctx, "deploy")
	require.NoError(t, err)
	return &holder{containers: c, client: lockClient, lock: l}
}

// write injects a fault, then writes, retrying only while the cluster is unreachable.
func (h *holder) write(t *testing.T, what string, inject func()) {
	t.Helper()
	before := time.Now()
	inject()
	done := time.Now()

	h.writes++
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	value := []byte(strconv.Itoa(h.writes))
	for {
		_, err := h.lock.KV().Put(ctx, "n", value)
		if err == nil {
			break
		}
		if ctx.Err() != nil || (!errors.Is(err, client.ErrUnavailable) && !errors.Is(err, fencing.ErrUncertain)) {
			t.Fatalf("write after the %s: %v", what, err)
		}
	}
	t.Logf("%s: took %v, a write %v more", what, done.Sub(before).Round(10*time.Millisecond), took(done))

	got, err := h.lock.KV().Get(ctx, "n")
	if err != nil || string(got.Value) != string(value) {
		t.Fatalf("read after the %s: %q, %v; want %q", what, got.Value, err, value)
	}
	if err := h.lock.Err(); err != nil {
		t.Fatalf("the lock after the %s: %v; want it held", what, err)
	}
}

func (h *holder) leader(t *testing.T) string {
	t.Helper()
	leader := ""
	require.Eventually(t, testTimeout, poll, "there is a leader", func() bool {
		for i, endpoint := range h.containers.endpoints() {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			status, err := h.client.Etcd().Status(ctx, endpoint)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				leader = members[i]
				return true
			}
		}
		return false
	})
	return leader
}

// release releases the lock and takes it again: the token must rise.
func (h *holder) release(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	require.NoError(t, h.lock.Unlock(ctx))

	next, err := h.client.Lock(ctx, "deploy")
	require.NoError(t, err)
	if next.Token() <= h.lock.Token() {
		t.Errorf("got token %v after %v, want a higher one", next.Token(), h.lock.Token())
	}
}
