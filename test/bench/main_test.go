package main

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/test/servers"
)

func TestCommand(t *testing.T) {
	program, server := filepath.Join(t.TempDir(), "bench"), servers.StartRedis(t)
	if out, err := exec.Command("go", "build", "-o", program).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"-lost", "15s", "-redis", "redis://" + server.Addr()}, 0, `redsync \| [1-9]\d* of \d+`},
		{[]string{"-lost", "2s", "-redis", server.Addr()}, 0, "does not show that the lock is safe"},
		{[]string{"-lost", "15s", "-run", "behind a fence"}, 0, `fence \| 0 of \d+: 0 % \| 0 of .* \| 0 of `},
		{[]string{"-lost", "30s", "-run", "in its session", "-faults", "network"}, 0, `Operations failed during [1-9]`},
		{[]string{"-lost", "1s", "-redis", server.Addr(), "-faults", "servers"}, 1, "only pause"},
		{[]string{"-redis", server.Addr()}, 1, "add -lost"},
		{[]string{"-lost", "1s", "-run", "Chubby"}, 1, "matches no lock"},
		{[]string{"-lost", "1s", "-etcd", "127.0.0.1:1"}, 1, "connection refused"},
		{[]string{"-lost", "1s", "-etcd", "0.0.0.0:1"}, 1, "add -remote"}, // not loopback, but still this machine
		{[]string{"-lost", "1s", "-etcd", "0.0.0.0:1", "-remote"}, 1, "connection refused"},
		{[]string{"-lost", "1s", "-postgres", "postgres://localhost:1/x?host=0.0.0.0"}, 1, "add -remote"},
	} {
		cmd := exec.Command(program, c.args...)
		if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != c.code || !regexp.MustCompile(c.want).Match(out) {
			t.Errorf("%q: got %v and\n%s\nwant exit code %d and %q", c.args, err, out, c.code, c.want)
		}
	}
	c := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer c.Close()
	if left, err := c.Keys(t.Context(), "*").Result(); len(left) > 0 || err != nil {
		t.Errorf("got the keys %q, %v, want none left in Redis", left, err)
	}
}
