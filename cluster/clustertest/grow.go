package clustertest

import (
	"context"
	"path/filepath"
	"slices"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/admin"
)

// AddLearner adds and starts a member that remains a learner, and returns its number. If
// the cluster has just started, etcd allows this only after about 5 s.
func (c *Cluster) AddLearner() int {
	c.t.Helper()
	cfg := c.joinerConfig()
	scheme := "http://"
	if cfg.PeerTLS.CertFile != "" {
		scheme = "https://"
	}

	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	operator := admin.New(admin.Config{Etcd: c.Client(c.t)})
	added, list, err := operator.AddLearner(ctx, []string{scheme + cfg.ListenPeer[0]})
	if err != nil {
		c.t.Fatalf("add a learner: %v", err)
	}

	cfg.Existing = true
	cfg.InitialCluster = map[string][]string{cfg.Name: added.Peers}
	for _, m := range list.Members {
		if m.ID != added.ID {
			cfg.InitialCluster[m.Name] = m.Peers
		}
	}

	i := c.grow(cfg)
	if err := c.startMembers([]int{i}); err != nil {
		c.t.Fatalf("start the learner: %v", err)
	}
	return i
}

// Join starts a new member that joins the cluster, and returns its number.
func (c *Cluster) Join() int {
	c.t.Helper()
	via := cluster.Via{Endpoints: c.Endpoints(), TLS: c.rootTLS(c.t)}
	i := c.grow(c.joinerConfig())

	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	m, err := cluster.Join(ctx, c.configs[i], via)
	if err != nil {
		c.t.Fatalf("join: %v", err)
	}

	c.Members[i], c.ids[i] = m, m.ID()
	c.configs[i].Existing = true // Restart must not join again
	return i
}

// joinerConfig returns the configuration of an additional member.
func (c *Cluster) joinerConfig() cluster.Config {
	c.t.Helper()
	cfg := configsIn(c.t, c.dir, Config{Members: 1, Heartbeat: c.configs[0].Heartbeat, Election: c.configs[0].Election})[0]
	cfg.Name = name(len(c.configs))
	cfg.InitialCluster = nil
	cfg.ClientTLS = c.configs[0].ClientTLS
	cfg.PeerTLS = c.configs[0].PeerTLS
	cfg.AuthTokens = c.configs[0].AuthTokens
	cfg.Quota = c.configs[0].Quota
	cfg.DataDir = filepath.Join(c.dir, cfg.Name)
	return cfg
}

func (c *Cluster) grow(cfg cluster.Config) int {
	c.configs = append(slices.Clip(c.configs), cfg)
	c.Members = append(c.Members, nil)
	c.ids = append(c.ids, 0)
	return len(c.configs) - 1
}
