package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/monitor"
)

// Start starts one member and returns when it is ready, after a linearizable read. On the
// first start of a cluster it waits for all members. If the member is not ready before ctx
// ends or StartTimeout has passed, Start stops it and returns an error. That may take a few
// seconds more.
//
// The member does not depend on ctx afterwards; stop it with Close.
func Start(ctx context.Context, cfg Config) (*Member, error) {
	cfg = cfg.withDefaults()
	defer flushLog(cfg.Logger)
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("member configuration: %w", err)
	}
	if err := cfg.checkFiles(); err != nil {
		return nil, fmt.Errorf("member configuration: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.StartTimeout)
	defer cancel()
	dir, err := openDataDir(cfg)
	if err != nil {
		return nil, err
	}
	m, err := startIn(ctx, cfg, dir)
	if err != nil {
		return nil, fmt.Errorf("start member %q: %w", cfg.Name, err)
	}
	if m.votes() || !dir.joins() {
		return m, nil
	}
	if err := m.becomeVoter(ctx, m.askPeersForVote); err != nil {
		return nil, errors.Join(fmt.Errorf("start member %q: %w", cfg.Name, learnerStill(err)), m.Close())
	}
	return m, nil
}

// startIn takes ownership of dir, and closes it on error.
func startIn(ctx context.Context, cfg Config, dir *dataDir) (*Member, error) {
	m, err := newMember(cfg, dir)
	if err != nil {
		dir.close()
		return nil, err
	}
	restart := dir.hasData()
	if err := m.openMonitor(); err != nil {
		dir.close()
		return nil, err
	}
	if err := m.bootstrap(ctx); err != nil {
		m.closeMonitor()
		dir.close()
		return nil, err
	}
	if err := m.enter(ctx, restart); err != nil {
		return nil, errors.Join(err, m.stop())
	}
	m.fatal.setServing(true)
	m.gate.stopping = m.isStopping
	m.gate.open()
	m.serve()
	m.warnTwo()
	m.warnOpenPeerPort()
	go m.watch() // waited for by end
	return m, nil
}

// bootstrap finds out which cluster the member belongs to, and starts etcd.
func (m *Member) bootstrap(ctx context.Context) error {
	if err := m.begin(ctx); err != nil {
		return err
	}
	return m.launch()
}

// enter returns when the member may serve clients.
func (m *Member) enter(ctx context.Context, restart bool) error {
	if err := errors.Join(m.dir.noteRan(), m.dir.dropStaged()); err != nil {
		return err
	}
	return m.admit(ctx, restart)
}

// serve starts the background tasks of a running member. end waits for them.
func (m *Member) serve() {
	ctx, cancel := context.WithCancel(context.Background())
	m.endTask = cancel
	m.onlyVoter.Store(m.alone())
	m.serving.Store(true)
	m.etcd.Server.GoAttach(m.checkpoints.run) // etcd waits for this one, which a stall can block
	m.tasks.Go(func() { m.counter.Run(ctx) })
	m.tasks.Go(func() { m.upkeep(ctx) })
	m.tasks.Go(func() { m.watchStalls(ctx) })
	m.tasks.Go(func() { m.logAlarms(ctx) })
	m.tasks.Go(func() { m.sweep(ctx) })
	m.tasks.Go(func() { m.expiry.Run(ctx) })
	m.tasks.Go(func() {
		m.gate.following.run(ctx, m.cfg.Heartbeat, m.log, func() bool { return m.Leader() != 0 })
	})
}

func newMember(cfg Config, dir *dataDir) (*Member, error) {
	a, err := cfg.addresses()
	if err != nil {
		return nil, err
	}
	space, err := newSpace(cfg.Namespace)
	if err != nil {
		return nil, err
	}
	m := &Member{
		cfg:     cfg,
		space:   space,
		client:  texts(a.advertiseClient),
		peer:    texts(a.advertisePeer),
		dir:     dir,
		fatal:   newFailStop(),
		gate:    newGate(cfg.Election),
		secret:  rand.Text(),
		log:     cfg.Logger,
		errs:    make(chan error, 1),
		closing: make(chan struct{}),
		watched: make(chan struct{}),
	}
	if m.peerNames, err = cfg.peerNames(); err != nil {
		return nil, fmt.Errorf("peer TLS: %w", err)
	}
	m.counter = monitor.NewCounter(m.census)
	m.expiry = monitor.NewExpiry(append(cfg.ClientTLS.files("client", false), cfg.PeerTLS.files("peer", true)...), m.log)
	m.warnPlain(a)
	return m, nil
}

// warnPlain warns if other hosts can connect without TLS.
func (m *Member) warnPlain(a addresses) {
	var open []string
	if !m.cfg.ClientTLS.enabled() {
		open = append(open, beyondLoopback(a.listenClient)...)
	}
	if !m.cfg.PeerTLS.enabled() {
		open = append(open, beyondLoopback(a.listenPeer)...)
	}
	if len(open) > 0 {
		m.log.Warn("NO TLS: anyone who can reach these addresses can read, break and forge any lock", zap.Strings("listen", open))
	}
}
