package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/wait"
)

const (
	// interval is the time between two rounds of queries. Once all members are up, a
	// start takes two or three rounds.
	interval = 100 * time.Millisecond

	// linger is the number of intervals for which a member keeps answering after it has refused
	// to start, so that its peers see the reason even if all were paused for a moment.
	linger = 10

	// firstWarning is the delay before the log first reports missing peers, and nextWarning
	// the delay between further reports. Starting three members by hand takes less than
	// firstWarning.
	firstWarning = 5 * time.Second
	nextWarning  = 30 * time.Second
)

// Config is the configuration of one member. All fields are required.
type Config struct {
	Self   Answer    // as in the data directory; Protocol and Clock are set by Run
	Listen []url.URL // where etcd will listen for peers
	TLS    transport.TLSInfo

	ClusterID func(Decision) string // see [Next]
	Record    func(Decision) error  // returns when the decision is on disk
	Waiting   func(silent []string) // called after each inconclusive round, with the peers that did not answer
	Log       *zap.Logger
}

// Run answers and queries the other members until they agree. It returns the decision
// under which etcd can start; the peer addresses are free again by then. Run returns an
// error if the start is refused, or if ctx ends, in which case the error names the
// missing peers. An [ExpectedError] means that etcd can start as a new member of a running
// cluster.
func Run(ctx context.Context, cfg Config) (Decision, error) {
	cfg.Self.Protocol = protocol
	ask, err := newAsker(cfg.TLS, cfg.Self)
	if err != nil {
		return Decision{}, err
	}

	var tls *transport.TLSInfo
	if !cfg.TLS.Empty() {
		tls = &cfg.TLS
	}
	s, err := serve(cfg.Listen, tls, cfg.Self, cfg.Log)
	if err != nil {
		return Decision{}, err
	}
	defer s.stop()

	r := &run{Config: cfg, ask: ask, server: s, warnAt: time.Now().Add(firstWarning)}
	if err := r.until(ctx); err != nil {
		return Decision{}, err
	}
	return *r.Self.Decision, nil
}

type run struct {
	Config
	ask    asker
	server *server
	warnAt time.Time        // when to warn about missing peers again
	last   map[string]Heard // responses of the last complete round
}

// until performs steps until etcd can start or an error occurs.
func (r *run) until(ctx context.Context) error {
	r.Log.Info("waiting for the peers of a first start", zap.Strings("peers", r.ask.peers))
	for {
		heard := r.ask.round(ctx, requestTimeout)
		if r.last == nil || ctx.Err() == nil {
			r.last = heard
		}

		r.Self.Clock = time.Now().UnixMicro()
		switch action := Next(r.Self, heard, r.ClusterID); action.Step {
		case Start:
			return nil
		case Join:
			return &ExpectedError{Quotas: quotasOf(heard)}
		case Refuse:
			for range linger {
				wait.Sleep(ctx, interval)
			}
			return action.Err
		case Decide:
			if err := r.decide(*action.Decision); err != nil {
				return err
			}
			continue // no pause: the others are waiting for this
		case Wait:
			r.Waiting(silentMembers(r.last))
			r.warn()
		}

		if !wait.Sleep(ctx, interval) {
			return fmt.Errorf("first start: %s: %w", r.obstacles(), ctx.Err())
		}
	}
}

func (r *run) decide(d Decision) error {
	if err := r.Record(d); err != nil {
		return fmt.Errorf("first start: %w", err)
	}

	r.Self.Decision = &d
	r.server.set(r.Self)
	r.Log.Info("all members are new, and agree to start a cluster")
	r.Log.Debug("the decision of the first start", zap.Any("decision", d))
	return nil
}

func (r *run) warn() {
	if now := time.Now(); now.After(r.warnAt) {
		r.warnAt = now.Add(nextWarning)
		r.Log.Warn("the first start needs all members; still waiting", zap.String("why", r.obstacles()))
	}
}

// obstacles returns what the member is waiting for, and what will stop it then if the cluster turns out to be new.
func (r *run) obstacles() string {
	if r.Self.Exposure == "" {
		return missing(r.last)
	}
	return missing(r.last) + "; also, " + Insecure(r.Self.Exposure).Error()
}

// silentMembers returns the members that have not answered, in order.
func silentMembers(heard map[string]Heard) (silent []string) {
	for member, h := range sortedByMember(heard) {
		if h.silent() {
			silent = append(silent, member)
		}
	}
	return silent
}

// missing returns what a member in step Wait is waiting for.
func missing(heard map[string]Heard) string {
	var silent, behind []string
	for member, h := range sortedByMember(heard) {
		if h.silent() {
			silent = append(silent, fmt.Sprintf("%s (%v)", member, cause(h.Err)))
		} else {
			behind = append(behind, member)
		}
	}

	if len(silent) == 0 {
		return "these members have not come to the same decision yet: " + strings.Join(behind, ", ")
	}
	return fmt.Sprintf("a first start needs all members, and these have not answered: %s; start them, with the same --peers; "+
		"if one has lost its disk, see `fencelock member replace`", strings.Join(silent, ", "))
}

// cause removes the method and the URL from an error.
func cause(err error) error {
	var u *url.Error
	if errors.As(err, &u) {
		return u.Err
	}
	return err
}
