package main

import (
	"context"
	"os"
	"os/exec"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/test/chaos/traffic"
)

func startFencelock(ctx context.Context, s *deployment) {
	s.cluster(":2379", func(i int, dir string, addresses []string) *exec.Cmd {
		return exec.Command(must(os.Executable()), append([]string{"member", dir, addresses[i]}, addresses...)...)
	})
	s.await(ctx)
}

// runMember runs one fencelock member until ctx ends.
func runMember(ctx context.Context, dir, address string, all []string) {
	cfg := cluster.Config{Name: address, DataDir: dir, ListenClient: []string{address + ":2379"}, ListenPeer: []string{address + ":2380"},
		InitialCluster: map[string][]string{}}
	for _, other := range all {
		cfg.InitialCluster[other] = []string{other + ":2380"}
	}
	must(cluster.Start(ctx, cfg))
	<-ctx.Done()
}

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
				return traffic.Lock{Unlock: func(context.Context) error { l.Release(); return nil }}, nil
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
