package main

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/chaos/traffic"
)

const metricsPort = ":2381"

func startFencelock(ctx context.Context, s *deployment) { startFencelockWith(ctx, s) }

// startFencelockWith is like startFencelock, and gives the members additional flags.
func startFencelockWith(ctx context.Context, s *deployment, flags ...string) {
	launchFencelock(s, func([]string) []string { return flags })
	s.await(ctx)
}

// launchFencelock starts members with the additional flags that fit their addresses, and does not wait for them.
func launchFencelock(s *deployment, flags func(addresses []string) []string) {
	path := fencelockPath()
	s.cluster(":2379", func(i int, dir string, addresses []string) *exec.Cmd {
		own := addresses[i]
		cmd := exec.Command(path, "server", "--name", own+":2380", "--peers", strings.Join(addresses, ":2380,")+":2380",
			"--data-dir", dir, "--listen-client", own+":2379", "--listen-peer", own+":2380",
			"--listen-metrics", own+metricsPort, "--listen-http", own+httpPort)
		cmd.Args = append(cmd.Args, flags(addresses)...)
		return cmd
	})
}

// fencelockPath builds the command fencelock where "make build" does, and returns its path.
var fencelockPath = sync.OnceValue(func() string {
	out, err := exec.Command("go", "build", "-C", "../..", "-o", "bin/fencelock", "./cmd/fencelock").CombinedOutput()
	check(err, "build fencelock, which works only from test/bench", string(out))
	return must(filepath.Abs("../../bin/fencelock"))
})

// connectFencelock returns a dialer for fencelock's own client, whose records are fenced.
// It uses the calls that w names, and its own TTL.
func connectFencelock(w workload, user string) dialer {
	return func(_ context.Context, endpoints []string, _ time.Duration) (conn, error) {
		c := must(client.New(client.Config{Endpoints: endpoints, Username: user, Password: user}))
		lock := func(ctx context.Context, name string) (traffic.Lock, error) {
			l, err := c.Lock(ctx, name)
			if err != nil {
				return traffic.Lock{}, err
			}
			if w.releasing {
				return traffic.Lock{Unlock: func(context.Context) error { l.UnlockAsync(); return nil }}, nil
			}
			return traffic.Lock{Unlock: l.Unlock, Record: traffic.Record{
				Load: func(ctx context.Context) ([]byte, error) { e, err := l.KV().Get(ctx, "k"); return e.Value, err },
				Save: func(ctx context.Context, text []byte) error { _, err := l.KV().Put(ctx, "k", text); return err },
			}}, nil
		}
		result := conn{lock: lock, close: func() { c.Close() }}
		if w.optimistic {
			result.update = func(ctx context.Context, name string) error {
				return c.Update(ctx, name, func(_ context.Context, tx *client.Tx) error {
					if _, err := tx.Get("k"); err != nil {
						return err
					}
					return tx.Put("k", value())
				})
			}
		}
		return result, nil
	}
}
