package cluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/disk"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/cluster/snapshot"
)

// Via is the configuration with which Join connects to the running cluster.
type Via struct {
	Endpoints          []string    // client addresses of members, host:port or URLs
	TLS                *tls.Config // nil: none
	Username, Password string      // of a user with the role root, if the cluster has users
}

const (
	// joinTimeout is the default of Config.StartTimeout for Join: a member may have to
	// wait until it can be added, and then receives all data.
	joinTimeout = 10 * time.Minute

	// loginTime is the timeout for the login to a cluster with users.
	loginTime = 10 * time.Second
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
// cfg.InitialCluster and cfg.Existing need not be set. cfg.StartTimeout limits the whole
// call and defaults to 10 min.
func Join(ctx context.Context, cfg Config, via Via) (*Member, error) {
	cfg.StartTimeout = orDefault(cfg.StartTimeout, joinTimeout)
	cfg.Existing, cfg.InitialCluster = true, nil
	cfg = cfg.withDefaults()
	defer flushLog(cfg.Logger)
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("member configuration: %w", err)
	}
	if err := cfg.checkFiles(); err != nil { // before any request to the cluster
		return nil, fmt.Errorf("member configuration: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.StartTimeout)
	defer cancel()
	j := &joiner{cfg: cfg, via: via}
	m, err := j.join(ctx)
	if err != nil {
		return nil, fmt.Errorf("join as member %q: %w", cfg.Name, err)
	}
	return m, nil
}

// joiner has the state of one call of Join.
type joiner struct {
	cfg Config
	via Via
}

func (j *joiner) join(ctx context.Context) (*Member, error) {
	m, err := j.start(ctx)
	if err != nil {
		return nil, err
	}
	if m.votes() {
		return m, nil
	}
	if err := m.becomeVoter(ctx, func(ctx context.Context) error { return j.askForVote(ctx, m) }); err != nil {
		return nil, errors.Join(learnerStill(err), m.Close())
	}
	return m, nil
}

// start returns the member when it has caught up.
func (j *joiner) start(ctx context.Context) (*Member, error) {
	dir, err := openDataDir(j.cfg)
	if err != nil {
		return nil, err
	}
	if err := mayJoin(dir); err != nil {
		dir.close()
		return nil, fmt.Errorf("data directory %s: %w", dir.path, err)
	}
	if !dir.hasData() {
		return j.firstStart(ctx, dir)
	}
	return startIn(ctx, j.cfg, dir)
}

// mayJoin returns an error unless the directory is new or belongs to a member that has
// joined.
func mayJoin(dir *dataDir) error {
	if dir.hasData() {
		_, err := readJoinRecord(dir)
		return err
	}
	if dir.ran() {
		return fmt.Errorf("%w: a member ran in it, and its data is gone; empty the directory, run \"fencelock member replace\" for that member, and then repeat this command", ErrReplace)
	}
	decision, err := dir.decision()
	if decision != nil {
		return fmt.Errorf("%w: it belongs to a new cluster; finish starting that cluster with --peers, or empty the directory", ErrInterrupted)
	}
	origin, _, staged := snapshot.ReadOrigin(dir.path)
	if origin.Snapshot != "" {
		return fmt.Errorf("%w: it holds a snapshot that was restored for a new cluster; start that one, or use another directory", ErrForeignDataDir)
	}
	return errors.Join(err, staged)
}

// dial connects to the cluster. The caller must close the client.
func (j *joiner) dial(ctx context.Context, endpoints []string) (*clientv3.Client, *members.Change, error) {
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		TLS:         j.via.TLS,
		Username:    j.via.Username,
		Password:    j.via.Password,
		DialTimeout: loginTime,
		Context:     ctx,
		Logger:      j.cfg.Logger.Named("etcd").WithOptions(zap.IncreaseLevel(zap.ErrorLevel)), // it logs a warning for each retry
	})
	if err != nil {
		return nil, nil, fmt.Errorf("connect to %s: %w", strings.Join(endpoints, ", "), members.Refusal(err))
	}
	return etcd, members.NewChange(members.Config{Etcd: etcd, Waiting: members.Log(j.cfg.Logger)}), nil
}

// ErrClash means that another member of the cluster has the same name or address.
var ErrClash = errors.New("clash with a member of the cluster")

// startAttempts is how many times a first start is tried if the cluster's members
// change at the same time, or if some of them do not know the new member yet.
const startAttempts = 5

// firstStart adds the member to the cluster and starts it without data. Like startIn, it
// takes ownership of dir.
func (j *joiner) firstStart(ctx context.Context, dir *dataDir) (*Member, error) {
	etcd, change, err := j.dial(ctx, j.via.Endpoints)
	if err != nil {
		dir.close()
		return nil, err
	}
	defer etcd.Close()
	for try := 1; ; try++ {
		m, err := j.tryFirstStart(ctx, etcd, change, dir)
		if err == nil || try == startAttempts || !outdated(err) || ctx.Err() != nil {
			return m, err
		}
		j.cfg.Logger.Info("the list of members has changed: start again with the new one")
		if dir, err = openDataDir(j.cfg); err != nil {
			return nil, err
		}
		if dir.hasData() {
			return startIn(ctx, j.cfg, dir)
		}
	}
}

func (j *joiner) tryFirstStart(ctx context.Context, etcd *clientv3.Client, change *members.Change, dir *dataDir) (*Member, error) {
	cfg, err := j.ensureLearner(ctx, change, dir)
	if err != nil {
		dir.close()
		return nil, err
	}
	return startIn(ctx, cfg, dir)
}

// outdated reports whether etcd refused to start because its list of members differs from
// that of a peer.
func outdated(err error) bool {
	text := err.Error()
	return slices.ContainsFunc([]string{"member count is unequal", "no match found for existing member", "incompatible with current running cluster"},
		func(part string) bool { return strings.Contains(text, part) })
}

// ensureLearner makes sure that this member is a learner of the cluster and that
// join.json says so. It returns the configuration with which to start etcd.
func (j *joiner) ensureLearner(ctx context.Context, change *members.Change, dir *dataDir) (Config, error) {
	list, err := change.List(ctx)
	if err != nil {
		return Config{}, err
	}
	me, there := list.At(j.peers())
	if err := j.mayBeAdded(list, me, there); err != nil {
		return Config{}, err
	}
	if there && !dir.admittedAs(list.Cluster, me.ID) {
		if list, err = change.Remove(ctx, me.ID); err != nil {
			return Config{}, err
		}
		there = false
	}
	if !there {
		if me, list, err = change.AddLearner(ctx, j.peers()); err != nil {
			return Config{}, err
		}
	}
	cfg := j.startConfig(list, me)
	if err := cfg.validate(); err != nil {
		return Config{}, err
	}
	if err := dir.ensureOwner(cfg); err != nil {
		return Config{}, err
	}
	return cfg, writeJoinRecord(dir, joinRecord{Cluster: hexID(list.Cluster), Member: hexID(me.ID)})
}

// peers returns this member's own peer URLs.
func (j *joiner) peers() []string {
	a, _ := j.cfg.addresses() // cfg is valid
	return sorted(a.advertisePeer)
}

// mayBeAdded returns an error if the member cannot be added. Nothing has been changed by
// then.
func (j *joiner) mayBeAdded(list members.List, me members.Member, there bool) error {
	switch other, taken := list.Named(j.cfg.Name); {
	case there && me.Name == j.cfg.Name:
		return fmt.Errorf("%w: %q at %s has run before, and this directory is empty: if its data is lost, run \"fencelock member replace %s\" and then repeat this command; otherwise start it with its own directory (--data-dir)",
			ErrClash, me.Name, strings.Join(me.Peers, ","), me.Name)
	case there && me.Name != "":
		return fmt.Errorf("%w: %s is the address of its member %q; pass another --listen-peer or --advertise-peer", ErrClash, strings.Join(j.peers(), ","), me.Name)
	case taken:
		return fmt.Errorf("%w: %q is the name of its member at %s; pass another --name, or, if that member is dead, run \"fencelock member replace %s --peer %s\"",
			ErrClash, other.Name, strings.Join(other.Peers, ","), other.Name, strings.Join(j.peers(), ","))
	case there && !me.Learner:
		return fmt.Errorf("%w: %s was added as a voter that has never run; run \"fencelock member remove %s\" and then repeat this command",
			ErrClash, strings.Join(me.Peers, ","), me.Hex())
	}
	cfg := j.startConfig(list, members.Member{ID: me.ID, Peers: j.peers()})
	if err := cfg.validate(); err != nil {
		return fmt.Errorf("it is incompatible with the cluster: %w", err)
	}
	return nil
}

// startConfig returns the configuration to start etcd with, given the list of members.
// Members that have never run have no name, and are listed by their ID.
func (j *joiner) startConfig(list members.List, me members.Member) Config {
	cfg := j.cfg
	cfg.InitialCluster = map[string][]string{}
	for _, m := range list.Members {
		name := m.Name
		if name == "" {
			name = m.Hex()
		}
		cfg.InitialCluster[name] = m.Peers
		if m.ID == me.ID {
			delete(cfg.InitialCluster, name)
		}
	}
	cfg.InitialCluster[cfg.Name] = me.Peers
	return cfg
}

// joinRecord is the content of join.json: the cluster and the member ID with which this
// directory was admitted. It is written before etcd starts. Data without it belongs to a
// member that has not joined: if Join were used on the directory of a single node, the
// node would continue as a cluster of its own. The IDs are empty if the cluster expected
// the member, see begin.
type joinRecord struct {
	Cluster string `json:"cluster"` // IDs in hex
	Member  string `json:"member"`
}

func hexID(id uint64) string { return strconv.FormatUint(id, 16) }

func (dir *dataDir) joinRecordPath() string { return filepath.Join(dir.path, "join.json") }

func readJoinRecord(dir *dataDir) (a joinRecord, err error) {
	data, err := os.ReadFile(dir.joinRecordPath())
	if errors.Is(err, fs.ErrNotExist) {
		return a, fmt.Errorf("%w: it holds data of a member that did not join; start it without --join, or use another directory", ErrForeignDataDir)
	}
	if err != nil {
		return a, fmt.Errorf("read join.json: %w", err)
	}
	if err := json.Unmarshal(data, &a); err != nil {
		return a, fmt.Errorf("%w: its join.json is damaged (%w)", ErrForeignDataDir, err)
	}
	return a, nil
}

// joins reports whether the directory belongs to a member that was added to a cluster.
func (dir *dataDir) joins() bool {
	_, err := readJoinRecord(dir)
	return err == nil
}

// admittedAs reports whether the directory was admitted as this member.
func (dir *dataDir) admittedAs(cluster, member uint64) bool {
	a, err := readJoinRecord(dir)
	return err == nil && a == joinRecord{Cluster: hexID(cluster), Member: hexID(member)}
}

// writeJoinRecord replaces the file atomically and syncs it.
func writeJoinRecord(dir *dataDir, a joinRecord) error {
	return disk.ReplaceJSON(dir.joinRecordPath(), a)
}

// learnerStill returns the error for a member that has joined but was not promoted.
func learnerStill(err error) error {
	return fmt.Errorf("it has caught up and is a learner: %w; run the same command to continue", err)
}

// becomeVoter calls ask to promote the member, and waits until the member knows that it
// is a voter.
func (m *Member) becomeVoter(ctx context.Context, ask func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stopped := make(chan struct{})
	defer func() { cancel(nil); <-stopped }()
	go func() {
		defer close(stopped)
		select {
		case <-m.etcd.Server.StopNotify():
			cancel(m.removed())
		case <-ctx.Done():
		}
	}()
	err := ask(ctx)
	if cause := context.Cause(ctx); errors.Is(cause, ErrRemoved) {
		return cause
	}
	if err != nil {
		return err
	}
	return m.awaitVote(ctx)
}

// askPeersForVote promotes m through the peer port, for a member that has no client
// credentials. With users enabled, the leader accepts that only if all members sign
// logins with the same key; otherwise an operator has to promote the member.
func (m *Member) askPeersForVote(ctx context.Context) error {
	for told := false; !m.votes(); {
		_, err := m.etcd.Server.PromoteMember(m.asRoot(ctx), m.ID())
		if err != nil && !told {
			m.log.Warn(`not promoted yet; if this persists, run "fencelock member promote" for this member`, zap.Error(err))
			told = true
		}
		if !sleep(ctx, readRetry) {
			return fmt.Errorf("wait for its promotion: %w", errors.Join(ctx.Err(), err))
		}
	}
	return nil
}

// askForVote sends the request to the endpoints that Join was called with. Their members
// may have been removed since, so it then tries the other members that m knows by now.
func (j *joiner) askForVote(ctx context.Context, m *Member) error {
	err := j.promoteVia(ctx, j.via.Endpoints, m.ID())
	others := m.othersForClients()
	if err == nil || ctx.Err() != nil || len(others) == 0 {
		return err
	}
	return j.promoteVia(ctx, others, m.ID())
}

func (j *joiner) promoteVia(ctx context.Context, endpoints []string, id uint64) error {
	etcd, change, err := j.dial(ctx, endpoints)
	if err != nil {
		return err
	}
	defer etcd.Close()
	_, err = change.Promote(ctx, id)
	return err
}

// othersForClients returns the client addresses of the other members.
func (m *Member) othersForClients() []string {
	var found []string
	for _, other := range m.etcd.Server.Cluster().Members() {
		if uint64(other.ID) != m.ID() {
			found = append(found, other.ClientURLs...)
		}
	}
	return found
}

// votes reports whether m knows that it is a voter. It returns false for a removed
// member, for which etcd's own method would panic.
func (m *Member) votes() bool {
	me := m.etcd.Server.Cluster().Member(m.etcd.Server.MemberID())
	return me != nil && !me.IsLearner
}

// awaitVote waits until m has applied its own promotion. The other members may have
// applied it earlier.
func (m *Member) awaitVote(ctx context.Context) error {
	for !m.votes() {
		select {
		case <-time.After(readRetry):
		case <-m.etcd.Server.StopNotify():
			return m.removed()
		case <-ctx.Done():
			return fmt.Errorf("wait for its own promotion: %w", ctx.Err())
		}
	}
	return nil
}
