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

func startFencelock(ctx context.Context, s *site) {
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

// fencelock returns a dialer for fencelock's own client, whose updates are fenced. It
// releases locks with Release or with Unlock, and uses its own TTL.
func fencelock(release bool, user string) dialer {
	return func(_ context.Context, at []string, _ time.Duration) (caller, error) {
		c := must(client.New(client.Config{Endpoints: at, Username: user, Password: user}))
		lock := func(ctx context.Context, name string) (traffic.Lock, error) {
			l, err := c.Lock(ctx, name)
			if err != nil {
				return traffic.Lock{}, err
			}
			if release {
				return traffic.Lock{Unlock: func(context.Context) error { l.Release(); return nil }}, nil
			}
			return traffic.Lock{Unlock: l.Unlock}, nil
		}
		return caller{lock, func() { c.Close() }, func(ctx context.Context, name string) error {
			return c.Update(ctx, name, func(_ context.Context, tx *client.Tx) error {
				if _, err := tx.Get("k"); err != nil {
					return err
				}
				return tx.Put("k", value())
			})
		}}, nil
	}
}
