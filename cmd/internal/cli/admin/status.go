package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/core"
)

func NewStatusCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the state of every endpoint",
		Long: `Show the state of every endpoint, and whether the cluster has a quorum. If it has none,
the endpoints belong to different clusters, or they refuse the user, the exit code is 1.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				states, err := admin.New(admin.Config{Etcd: core.Of(c).Etcd(), Timeout: cfg.Client.RequestTimeout}).Status(cmd.Context())
				if app.IsAny(err, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied) { // that says nothing about the members
					return app.WithCommand(cmd, err)
				}
				state := clusterState{Quorum: err == nil}
				for _, s := range states {
					state.Endpoints = append(state.Endpoints, endpointStateOf(s))
				}
				if err != nil {
					err = fmt.Errorf("status of %s: %w", strings.Join(cfg.Client.Endpoints, ", "), err)
				}
				return errors.Join(a.Print(cfg.Output, state), err)
			})
		}),
	}
}

func endpointStateOf(s admin.State) endpointState {
	if !s.Reachable {
		return endpointState{Endpoint: s.Endpoint, Errors: []string{s.Err.Error()}}
	}
	return endpointState{
		Endpoint:  s.Endpoint,
		Reachable: true,
		Name:      s.Name,
		ID:        s.Hex(),
		Cluster:   output.Hex(s.Cluster),
		Version:   s.Version,
		Leader:    s.Leader,
		LeaderID:  output.Hex(s.LeaderID),
		Learner:   s.Learner,
		Revision:  s.Revision,
		DBSize:    s.DBSize,
		DBInUse:   s.DBInUse,
		Term:      s.Term,
		Errors:    append([]string{}, s.Errors...),
	}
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

func (s clusterState) Table(w io.Writer) {
	output.Row(w, "ENDPOINT", "NAME", "ROLE", "REVISION", "DB SIZE",
		output.Optional("TERM"), output.Optional("ETCD VERSION"), "ERRORS")
	down := 0
	for _, e := range s.Endpoints {
		errors := output.VisibleOr(strings.Join(e.Errors, "; "), "-")
		if !e.Reachable {
			down++
			output.Row(w, e.Endpoint, "-", "unreachable", "-", "-", "-", "-", errors)
			continue
		}
		output.Row(w, e.Endpoint, output.VisibleOr(e.Name, "-"), e.role(), strconv.FormatInt(e.Revision, 10),
			output.Bytes(e.DBSize), strconv.FormatUint(e.Term, 10), e.Version, errors)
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

// NewHealthCommand returns the command for health checks in container images, which have
// no shell.
func NewHealthCommand(a *app.App) *cobra.Command {
	var live bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Ask the member on this host whether it is ready",
		Long: `Ask the member on this host whether it is ready, at its --listen-metrics address. If it
is not, the exit code is 1. With --live, ask only whether it is alive.`,
		Hidden: true,
		Args:   app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			cfg, err := a.LoadConfig(cmd)
			if err != nil {
				return err
			}
			address := cfg.Server.HealthAddress()
			if address == "" {
				return app.Usagef(cmd, `cannot check the member: --listen-metrics is "off"`)
			}
			path := "/readyz"
			if live {
				path = "/livez"
			}
			return askHealth(cmd.Context(), a, "http://"+address+path)
		}),
	}
	config.AddFlags(cmd.Flags(), "server.listen-metrics")
	cmd.Flags().BoolVar(&live, "live", false, "ask whether it is alive")
	return cmd
}

// askHealth prints the member's answer, or returns it as an error.
func askHealth(ctx context.Context, a *app.App, url string) error {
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
