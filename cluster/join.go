package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/cluster/internal/address"
	"github.com/fencelock/fencelock/cluster/internal/etcdinternals"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/envproxy"
	"github.com/fencelock/fencelock/internal/secure/cleartext"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// Via is the configuration with which Join connects to the running cluster.
type Via struct {
	Endpoints          []string    // client addresses of members, host:port or URLs
	TLS                *tls.Config // nil disables TLS; a password is then sent only to loopback and to http:// URLs
	Username, Password string      // credentials of a user with the root role, if the cluster has users
}

const (
	// joinTimeout is the default of Config.StartTimeout for Join: a member may have to
	// wait until another learner has received all data.
	joinTimeout = 10 * time.Minute

	// loginTimeout is the timeout for the login to a cluster with users.
	loginTimeout = 10 * time.Second

	// joinAttempts is how many times a first start is tried if the cluster's members change at the same
	// time, if some of them do not know the new member yet, or if a new cluster has not agreed on
	// its version yet. The pauses double from joinPause, and outlast the 4 s between etcd's checks
	// of the version.
	joinAttempts = 7
	joinPause    = 100 * time.Millisecond

	// promotePause is the time between a restarted learner's requests to the client ports.
	promotePause = 5 * time.Second
)

// Join adds this member to a running cluster and runs it. The member is added as a
// learner, catches up and is promoted. Join returns when it is a voter.
//
//	directory:  empty ──▶ join.json ──▶ join.json and data ──────────────────▶
//	cluster:    none ───▶ learner ────▶ learner that runs ───▶ voter ────────▶
//
// If Join is interrupted, the same call continues where it stopped. Once the member is a
// voter, it starts without a request to the others. If there is already a learner with
// this member's address that has never run, it is replaced, because its ID may have been
// used with a directory that is lost.
//
// The first call fails unless a member that answers has the same Heartbeat and Election. A member
// without data also needs a Quota that is at least the lowest among the members that answer.
//
// cfg.InitialCluster and cfg.Existing need not be set. cfg.StartTimeout limits the wait
// until the member is added, and defaults to 10 min. Once the directory has data, via may be empty.
func Join(ctx context.Context, cfg Config, via Via) (*Member, error) {
	cfg.StartTimeout = cmp.Or(cfg.StartTimeout, joinTimeout)
	cfg.Existing = true
	cfg.InitialCluster = nil
	cfg = cfg.withDefaults()
	defer flushLog(cfg.Logger)

	for attempt := 1; ; attempt++ {
		m, err := startMember(outgoing.Sanitize(ctx), cfg, &via)
		if err == nil {
			return m, nil
		}
		if attempt == joinAttempts || !etcdinternals.IsOutdatedMemberList(err) || ctx.Err() != nil {
			return nil, fmt.Errorf("join as member %q: %w", cfg.Name, err)
		}

		cfg.Logger.Info("the list of members has changed: start again with the new one")
		wait.Sleep(ctx, joinPause<<(attempt-1))
	}
}

// addAsLearner makes sure that a member without data is a learner of the cluster, and records
// this in its directory. It sets InitialCluster to the cluster's members.
func (m *Member) addAsLearner(ctx context.Context, via Via) error {
	if err := m.dir.CheckJoin(); err != nil {
		return fmt.Errorf("data directory %s: %w", m.dir.Path(), err)
	}
	if m.dir.HasData() {
		return nil
	}

	// A learner that cannot listen would keep the next one from being added.
	var ports address.Reservation
	defer ports.Release()
	if err := ports.Add(m.addrs.ListenPeer, "--listen-peer"); err != nil {
		return err
	}
	if err := ports.Add(m.addrs.ListenClient, "--listen-client"); err != nil {
		return err
	}

	etcd, cluster, err := via.dial(ctx, m.log)
	if err != nil {
		return err
	}
	defer etcd.Close()

	// Everything is checked before the first change.
	list, err := cluster.Members(ctx)
	if err != nil {
		return err
	}
	peers := address.Sorted(m.addrs.AdvertisePeer)
	if err := checkClash(list, m.cfg.Name, peers); err != nil {
		return err
	}
	me, listed := list.At(peers)
	if err := m.setInitialCluster(list, admin.Member{ID: me.ID, Peers: peers}); err != nil {
		return fmt.Errorf("it is incompatible with the cluster: %w", err)
	}

	running := cluster.Survey(ctx, list)
	if err := m.checkSurveyedQuota(running); err != nil {
		return err
	}
	resumed := listed && m.dir.JoinedAs(list.Cluster, me.ID)
	if !resumed {
		if err := checkTiming(m.cfg.timing(), running); err != nil {
			return err
		}
	}

	if listed && !resumed {
		if _, err := cluster.Remove(ctx, me.ID); err != nil {
			return err
		}
	}
	me, list, err = cluster.AddLearner(ctx, peers)
	if err != nil {
		return err
	}

	if err := m.setInitialCluster(list, me); err != nil {
		return err
	}
	if err := m.dir.Claim(m.cfg.dataDir(m.addrs)); err != nil {
		return err
	}
	return m.dir.RecordJoin(list.Cluster, me.ID)
}

// checkClash returns an error if a member with this name and these peer URLs cannot be added.
func checkClash(list admin.List, name string, peers []string) error {
	atAddress, addressTaken := list.At(peers)
	named, nameTaken := list.Named(name)
	own := strings.Join(peers, ",")
	switch {
	case addressTaken && atAddress.Name == name:
		return fmt.Errorf("%w: %q at %s has run before, and this directory is empty: if its data is lost, "+
			`run "fencelock member replace %s" and then repeat this command; otherwise start it with its own directory (--data-dir)`,
			errClash, name, own, name)
	case addressTaken && atAddress.Name != "":
		return fmt.Errorf("%w: %s is the address of its member %q; pass another --listen-peer or --advertise-peer",
			errClash, own, atAddress.Name)
	case nameTaken:
		return fmt.Errorf("%w: %q is the name of its member at %s; "+
			`pass another --name, or, if that member is dead, run "fencelock member replace %s --peer %s"`,
			errClash, name, strings.Join(named.Peers, ","), name, own)
	case addressTaken && !atAddress.Learner:
		return fmt.Errorf(`%w: %s was added as a voter that has never run; run "fencelock member remove %s" and then repeat this command`,
			errClash, own, atAddress.Hex())
	}
	return nil
}

// checkTiming returns an error unless one of the members that report their timing has the joining member's. One is
// enough, because operators change the timing one member at a time.
func checkTiming(own string, members []admin.State) error {
	var others []string
	for _, m := range members {
		if m.Timing == own {
			return nil
		}
		if m.Timing != "" && !slices.Contains(others, m.Timing) {
			others = append(others, m.Timing)
		}
	}

	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("no member that answers has %s; repeat this command with %s",
		own, strings.Join(others, ", or with "))
}

// timing returns the value of [keys.MemberTiming].
func (c Config) timing() string {
	return fmt.Sprintf("--heartbeat %v --election %v", c.Heartbeat, c.Election)
}

// setInitialCluster sets InitialCluster to the members in list, with me as this member. Members that
// have never run have no name, and are listed under their ID.
func (m *Member) setInitialCluster(list admin.List, me admin.Member) (err error) {
	m.cfg.InitialCluster = map[string][]string{m.cfg.Name: me.Peers}
	for _, other := range list.Members {
		if other.ID != me.ID {
			m.cfg.InitialCluster[cmp.Or(other.Name, other.Hex())] = other.Peers
		}
	}
	m.addrs, err = m.cfg.validate()
	return err
}

// becomeVoter requests the member's promotion, and waits until the member has applied it. via may be nil.
//
// A first start fails if the request through via fails, so that the operator learns why. A restart cannot rely on via,
// whose credentials may have been revoked since, so it tries both the client ports and the peer port until one works.
func (m *Member) becomeVoter(ctx context.Context, via *Via, restart bool) error {
	var asking sync.WaitGroup
	defer asking.Wait() // WhileRunning has ended its context by then
	return m.node.WhileRunning(ctx, func(ctx context.Context) error {
		if via == nil || len(via.Endpoints) == 0 {
			return m.promoteThroughPeers(ctx)
		}

		if restart {
			asking.Go(func() {
				for m.promoteThroughClients(ctx, *via) != nil && wait.Sleep(ctx, promotePause) {
				}
			})
			return m.promoteThroughPeers(ctx)
		}

		if err := m.promoteThroughClients(ctx, *via); err != nil {
			return err
		}
		if err := m.node.Until(ctx, m.node.IsVoter); err != nil {
			return fmt.Errorf("wait for its own promotion: %w", err)
		}
		return nil
	})
}

// promoteThroughPeers promotes a member that has no client credentials, through the peer port. With
// users enabled, the leader accepts that only if all members sign logins with the same key;
// otherwise an operator has to promote the member.
func (m *Member) promoteThroughPeers(ctx context.Context) error {
	var refusal error
	err := m.node.Until(ctx, func() bool {
		if m.node.IsVoter() {
			return true
		}

		_, err := m.node.Server.PromoteMember(m.node.AsRoot(ctx), m.ID())
		if err != nil && refusal == nil {
			m.log.Warn(`not promoted yet; if this persists, run "fencelock member promote" for this member`, zap.Error(err))
		}
		refusal = cmp.Or(err, refusal)
		return false
	})
	if err != nil {
		return fmt.Errorf("wait for its promotion: %w", errors.Join(err, refusal))
	}
	return nil
}

// promoteThroughClients requests the promotion from the endpoints that Join was called with. Their members
// may have been removed since, so if that fails, it tries all other current members.
func (m *Member) promoteThroughClients(ctx context.Context, via Via) error {
	err := via.promote(ctx, m.log, m.ID())
	if err == nil || ctx.Err() != nil {
		return err
	}

	via.Endpoints = nil
	for _, other := range m.node.Server.Cluster().Members() {
		if uint64(other.ID) != m.ID() {
			via.Endpoints = append(via.Endpoints, other.ClientURLs...)
		}
	}
	if len(via.Endpoints) == 0 {
		return err
	}
	return via.promote(ctx, m.log, m.ID())
}

func (v Via) promote(ctx context.Context, log *zap.Logger, id uint64) error {
	etcd, cluster, err := v.dial(ctx, log)
	if err != nil {
		return err
	}
	defer etcd.Close()
	_, err = cluster.Promote(ctx, id)
	return err
}

// dial connects to the cluster. The caller closes the etcd client.
func (v Via) dial(ctx context.Context, log *zap.Logger) (*clientv3.Client, *admin.Client, error) {
	var options []grpc.DialOption
	if v.Password != "" {
		if err := cleartext.Check(v.Endpoints, v.TLS != nil); err != nil {
			return nil, nil, err
		}
		options = cleartext.KeepTLS(v.Endpoints, v.TLS)
	}

	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   v.Endpoints,
		TLS:         v.TLS,
		Username:    v.Username,
		Password:    v.Password,
		DialTimeout: loginTimeout,
		DialOptions: options,
		Context:     ctx,
		Logger:      log.Named("etcd").WithOptions(zap.IncreaseLevel(zap.ErrorLevel)), // the client warns about every retry
	})
	if errors.Is(err, rpctypes.ErrAuthFailed) {
		err = fmt.Errorf("%w; pass --user with the role root, and its password in FENCELOCK_CLIENT_PASSWORD", err)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = envproxy.Explain(err, v.Endpoints)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("connect to %s: %w", strings.Join(v.Endpoints, ", "), err)
	}

	onWait := func(reason string) { log.Info("waiting for " + reason) }
	return etcd, admin.New(admin.Config{Etcd: etcd, OnWait: onWait}), nil
}
