package members

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

// ErrGone means that the member to be changed is not, or no longer, in the cluster.
var ErrGone = errors.New("no such member in the cluster")

const (
	// requestTime is the timeout of one request. etcd allows 5 s plus two election
	// timeouts for a membership change.
	requestTime = 8 * time.Second

	// silence is how long a change is attempted while no member answers.
	silence = 15 * time.Second

	// lookAgain is the time between attempts of a change that etcd refuses for now.
	lookAgain = 250 * time.Millisecond
)

// Config is the configuration of a [Change].
type Config struct {
	Etcd    *clientv3.Client
	Waiting func(reason string) // called when a change has to wait, once for each reason; may be nil
}

// Change changes the members of a running cluster.
type Change struct {
	etcd    *clientv3.Client
	waiting func(string)
}

// NewChange returns a Change for the cluster in cfg.
func NewChange(cfg Config) *Change {
	c := &Change{etcd: cfg.Etcd, waiting: cfg.Waiting}
	if c.waiting == nil {
		c.waiting = func(string) {}
	}
	return c
}

// List returns the members. It gives up when no member has answered for 15 s.
func (c *Change) List(ctx context.Context) (List, error) {
	return c.insist(ctx, step{name: "list the members", done: func(List) (bool, error) { return true, nil }})
}

// AddLearner adds a learner with these peer URLs, unless it has been added already.
func (c *Change) AddLearner(ctx context.Context, peers []string) (Member, List, error) {
	list, err := c.insist(ctx, step{
		name: "add a learner at " + strings.Join(peers, ","),
		done: func(l List) (bool, error) { _, there := l.At(peers); return there, nil },
		make: func(ctx context.Context) error { _, err := c.etcd.MemberAddAsLearner(ctx, peers); return err },
	})
	m, _ := list.At(peers)
	return m, list, err
}

// Promote makes a learner a voter, unless it is one already.
func (c *Change) Promote(ctx context.Context, id uint64) (List, error) {
	return c.insist(ctx, step{
		name: fmt.Sprintf("promote member %x", id),
		done: func(l List) (bool, error) {
			m, there := l.ByID(id)
			if !there {
				return false, ErrGone
			}
			return !m.Learner, nil
		},
		make: func(ctx context.Context) error { return c.promote(ctx, id) },
	})
}

// promote sends the request to the leader if it can be found. Other members forward it
// without the client's certificate (etcd 3.7.5). If users are enabled, the leader refuses
// that, and the member tries again until the request times out.
func (c *Change) promote(ctx context.Context, id uint64) error {
	endpoint, found := leader(ctx, c.etcd)
	if !found {
		_, err := c.etcd.MemberPromote(ctx, id)
		return err
	}
	conn, err := c.etcd.Dial(endpoint)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = clientv3.NewClusterFromClusterClient(pb.NewClusterClient(conn), c.etcd).MemberPromote(ctx, id)
	return err
}

// Remove removes a member, unless it has been removed already.
func (c *Change) Remove(ctx context.Context, id uint64) (List, error) {
	return c.insist(ctx, step{
		name: fmt.Sprintf("remove member %x", id),
		done: func(l List) (bool, error) { _, there := l.ByID(id); return !there, nil },
		make: func(ctx context.Context) error { _, err := c.etcd.MemberRemove(ctx, id); return err },
	})
}

// step is one change: the request, and how to recognize its result.
type step struct {
	name string
	done func(List) (bool, error)
	make func(context.Context) error
}

// insist repeats a step until it is done or permanently refused, no member answers, or
// ctx ends. It reads the list of members before each attempt.
func (c *Change) insist(ctx context.Context, s step) (List, error) {
	var list List
	reason, told, answered := "", "", time.Now()
	for {
		now, err := c.read(ctx)
		if err == nil {
			list, answered = now, time.Now()
			if done, err := s.done(list); done || err != nil {
				return list, wrap(s.name, err)
			}
			err = c.ask(ctx, s)
		}
		if err == nil {
			continue
		}
		why, passing := c.reason(list, err)
		switch {
		case !passing:
			return list, wrap(s.name, Refusal(err))
		case ctx.Err() != nil:
			return list, c.gaveUp(ctx, s, reason)
		case time.Since(answered) > silence:
			return list, fmt.Errorf("%s: no answer from %s for %v (%w); are these members running, and can a majority of them be reached?", s.name, c.endpoints(), silence, err)
		}
		if reason = why; reason != told {
			told = reason
			c.waiting(reason)
		}
		outcome.Pause(ctx, lookAgain)
	}
}

func (c *Change) gaveUp(ctx context.Context, s step, reason string) error {
	if reason == "" {
		reason = "an answer from " + c.endpoints()
	}
	return fmt.Errorf("%s: gave up waiting for %s: %w", s.name, reason, ctx.Err())
}

func (c *Change) read(ctx context.Context) (List, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	return outcome.Ask(ctx, &outcome.Members{}, func(ctx context.Context) (List, error) { return Read(ctx, c.etcd) })
}

func (c *Change) ask(ctx context.Context, s step) error {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	return s.make(ctx)
}

func (c *Change) endpoints() string { return strings.Join(c.etcd.Endpoints(), ", ") }

func wrap(doing string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// Log returns a function for [Config].Waiting that writes to log.
func Log(log *zap.Logger) func(string) {
	return func(reason string) { log.Warn("waiting for " + reason) }
}
