package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/members"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
)

func newStatusCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the state of every endpoint",
		Long: `Show the state of every endpoint, and whether the cluster has a quorum. If it has none,
the endpoints belong to different clusters, or they refuse the user, the exit code is 1.`,
		Args: arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd, func(c *client.Client, cfg config.Config) error {
				state, err := askAll(cmd.Context(), c, cfg.Client)
				if isAny(err, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied) { // that says nothing about the members
					return err
				}
				return errors.Join(a.print(cfg.Output, state), err)
			})
		}),
	}
}

// askAll queries the state of each endpoint and makes a linearizable read, all at the
// same time. The error says why there is no quorum.
func askAll(ctx context.Context, c *client.Client, cfg config.Client) (clusterState, error) {
	each, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
	defer cancel()
	state, errs := clusterState{Endpoints: make([]endpointState, len(cfg.Endpoints))}, make([]error, len(cfg.Endpoints))
	names := sync.OnceValue(func() map[string]string { return memberNames(each, c.Etcd()) })
	var work sync.WaitGroup
	for i, endpoint := range cfg.Endpoints {
		work.Go(func() {
			state.Endpoints[i], errs[i] = ask(each, c.Etcd(), endpoint)
			known := names()                         // waits until any member answers
			if errs[i] != nil && each.Err() == nil { // it may have started since
				state.Endpoints[i], errs[i] = ask(each, c.Etcd(), endpoint)
			}
			state.Endpoints[i].Name = known[state.Endpoints[i].ID]
			if errs[i] != nil {
				state.Endpoints[i].Errors = []string{unanswered(ctx, cfg, endpoint, errs[i])}
			}
		})
	}
	err := quorum(ctx, c, cfg.DialTimeout)
	work.Wait()
	switch all := errors.Join(errs...); {
	case errors.Is(all, rpctypes.ErrUserEmpty):
		return state, outcome.Refused("status", rpctypes.ErrUserEmpty)
	case errors.Is(all, rpctypes.ErrPermissionDenied): // every user may ask for the status
		return state, fmt.Errorf("status: %w: the cluster has no user with this name, or with the common name of this certificate; "+
			`root creates one with "fencelock auth grant USER --prefix PREFIX/", and --no-password for a certificate`,
			rpctypes.ErrPermissionDenied)
	}
	state.Quorum = err == nil
	if mixed := state.oneCluster(); mixed != nil {
		state.Quorum, err = false, mixed
	}
	if err != nil {
		return state, fmt.Errorf("status of %s: %w", strings.Join(cfg.Endpoints, ", "), err)
	}
	return state, nil
}

func ask(ctx context.Context, etcd *clientv3.Client, endpoint string) (endpointState, error) {
	resp, err := members.Status(ctx, etcd, endpoint)
	if err != nil {
		return endpointState{Endpoint: endpoint}, err
	}
	return endpointState{
		Endpoint:  endpoint,
		Reachable: true,
		ID:        hex(resp.Header.MemberId),
		Cluster:   hex(resp.Header.ClusterId),
		Version:   resp.Version,
		Leader:    resp.Leader != 0 && resp.Leader == resp.Header.MemberId,
		LeaderID:  hex(resp.Leader),
		Learner:   resp.IsLearner,
		Revision:  resp.Header.Revision,
		DBSize:    resp.DbSize,
		DBInUse:   resp.DbSizeInUse,
		Term:      resp.RaftTerm,
		Errors:    append([]string{}, resp.Errors...),
	}, nil
}

// unanswered explains why an endpoint did not answer. The error of etcd's client is often
// only a timeout.
func unanswered(ctx context.Context, cfg config.Client, endpoint string, err error) string {
	if !errors.Is(err, context.DeadlineExceeded) && !outcome.Transient(err) {
		return err.Error()
	}
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	if why := probe(ctx, cfg, endpoint); why != nil {
		return advice(why)
	}
	return "no answer in time"
}

// memberNames returns the names of the members by ID. Any member can answer, because
// names do not change.
func memberNames(ctx context.Context, etcd *clientv3.Client) map[string]string {
	names := map[string]string{}
	resp, err := etcd.MemberList(ctx, clientv3.WithSerializable())
	if err != nil {
		return names // the members are shown without names
	}
	for _, m := range resp.Members {
		names[hex(m.ID)] = m.Name
	}
	return names
}

// quorum returns an error if a linearizable read gets no answer. A refusal, for example
// for lack of rights, also proves that there is a quorum.
func quorum(ctx context.Context, c *client.Client, within time.Duration) error {
	_, err := c.Inspect(ctx, "any")
	switch {
	case errors.Is(err, client.ErrUnavailable):
		return fmt.Errorf("no quorum: %w for %v; are a majority of the members running, and can they reach each other?", client.ErrUnavailable, within)
	case errors.Is(err, client.ErrTwoClusters), ctx.Err() != nil:
		return err
	}
	return nil
}

// endpointState is the state of one endpoint.
type endpointState struct {
	Endpoint  string   `json:"endpoint"`
	Reachable bool     `json:"reachable"`
	Name      string   `json:"name"`       // of the member; empty if unknown
	ID        string   `json:"id"`         // in hex, as in etcdctl
	Cluster   string   `json:"cluster_id"` // in hex, as in etcdctl
	Version   string   `json:"version"`
	Leader    bool     `json:"leader"`
	LeaderID  string   `json:"leader_id"` // the leader as far as this member knows; "0": none
	Learner   bool     `json:"learner"`
	Revision  int64    `json:"revision,string"` // of its own data
	DBSize    int64    `json:"db_size"`         // bytes on disk
	DBInUse   int64    `json:"db_size_in_use"`  // bytes in use
	Term      uint64   `json:"raft_term"`
	Errors    []string `json:"errors"`
}

// clusterState is the state of all endpoints.
type clusterState struct {
	Quorum    bool            `json:"quorum"` // a majority answered a read
	Endpoints []endpointState `json:"endpoints"`
}

// oneCluster returns an error if the endpoints belong to several clusters, since a lock
// would have a holder in each.
func (s clusterState) oneCluster() error {
	var first endpointState
	for _, e := range s.Endpoints {
		switch {
		case !e.Reachable, e.Cluster == first.Cluster:
		case first.Cluster == "":
			first = e
		default:
			return fmt.Errorf("%s and %s belong to different clusters, %s and %s, and a lock has a holder in each; leave one out of the endpoints everywhere, and stop the cluster that you do not want",
				first.Endpoint, e.Endpoint, first.Cluster, e.Cluster)
		}
	}
	return nil
}

func (s clusterState) table(w io.Writer) {
	row(w, "ENDPOINT", "NAME", "ROLE", "ETCD VERSION", "REVISION", "DB SIZE", "TERM", "ERRORS")
	down := 0
	for _, e := range s.Endpoints {
		errors := visibleOr(strings.Join(e.Errors, "; "), "-")
		if !e.Reachable {
			down++
			row(w, e.Endpoint, "-", "unreachable", "-", "-", "-", "-", errors)
			continue
		}
		row(w, e.Endpoint, visibleOr(e.Name, "-"), e.role(), e.Version, strconv.FormatInt(e.Revision, 10),
			bytesText(e.DBSize), strconv.FormatUint(e.Term, 10), errors)
	}
	if down > 0 && s.Quorum { // without a quorum, the error is the summary
		fmt.Fprintf(w, "\nThe cluster has a quorum, but %d of %d endpoints did not answer.\n", down, len(s.Endpoints))
	}
}

func (e endpointState) role() string {
	switch {
	case e.Learner:
		return "learner"
	case e.Leader:
		return "leader"
	case e.LeaderID == "0":
		return "no leader"
	}
	return "follower"
}

const (
	// healthWait is longer than the second in which a member finds out whether it is
	// ready.
	healthWait = 3 * time.Second

	// healthBytes is far more than the size of a member's answer.
	healthBytes = 4 << 10
)

// newHealthCommand returns the command for health checks in container images, which have
// no shell.
func newHealthCommand(a *app) *cobra.Command {
	var live bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Ask the member on this host whether it is ready",
		Long: `Ask the member on this host whether it is ready, at its --listen-metrics address. If it
is not, the exit code is 1. With --live, ask only whether it is alive.`,
		Hidden: true,
		Args:   arguments(0, 0, "no arguments"),
		RunE: interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.loadConfig(cmd)
			if err != nil {
				return err
			}
			address := cfg.Server.HealthAddress()
			if address == "" {
				return usagef(cmd, `cannot check the member: --listen-metrics is "off"`)
			}
			path := "/readyz"
			if live {
				path = "/livez"
			}
			return a.askHealth(cmd.Context(), "http://"+address+path)
		}),
	}
	config.AddFlags(cmd.Flags(), "server.listen-metrics")
	cmd.Flags().BoolVar(&live, "live", false, "ask whether it is alive")
	return cmd
}

// askHealth prints the member's answer, or returns it as an error.
func (a *app) askHealth(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, healthWait)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("health: %w", err)
	}
	transport := &http.Transport{DisableKeepAlives: true} // no proxy for this host
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("health: ask %s: %w; is the member running, and is --listen-metrics the same here?", url, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, healthBytes))
	text := strings.TrimSpace(string(body))
	switch {
	case err != nil:
		return fmt.Errorf("health: read the answer of %s: %w", url, err)
	case resp.StatusCode != http.StatusOK:
		return errors.New("health: " + text)
	}
	_, err = fmt.Fprintln(a.Stdout, text)
	return err
}
