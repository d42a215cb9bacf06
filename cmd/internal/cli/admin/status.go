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
		Short: "Show the members and their state",
		Long: `Show the members: their roles and versions, whether they answer, and how many log entries they
are behind the leader. A member is asked at its own address, and at the endpoints.

Without a quorum, the list is one member's and may be out of date, and the exit code is 1. It is
also 1 if the endpoints belong to different clusters, or refuse the user.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.WithClient(cmd, func(c *client.Client, cfg config.Config) error {
				status, err := admin.New(admin.Config{Etcd: core.Of(c).Etcd(), Timeout: cfg.Client.RequestTimeout}).Status(cmd.Context())
				if app.IsAny(err, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied) { // that says nothing about the members
					return app.WithCommand(cmd, err)
				}
				if err != nil {
					err = fmt.Errorf("status of %s: %w", strings.Join(cfg.Client.Endpoints, ", "), err)
				}
				return errors.Join(a.Print(cfg.Output, clusterStateOf(status, err == nil)), err)
			})
		}),
	}
}

// clusterState is the result of "status".
type clusterState struct {
	Quorum  bool             `json:"quorum"`         // a majority answered a read
	Cluster string           `json:"cluster_id"`     // in hex, as in etcdctl
	Mixed   bool             `json:"mixed_versions"` // the members that answered run different versions of fencelock
	Members []memberState    `json:"members"`
	Silent  []silentEndpoint `json:"silent_endpoints"`
}

// memberState is the state of one member.
type memberState struct {
	ID        string   `json:"id"`   // in hex, as in etcdctl
	Name      string   `json:"name"` // empty: the member was added but has never run
	Peers     []string `json:"peer_urls"`
	Clients   []string `json:"client_urls"`
	Role      string   `json:"role"` // "leader", "follower" or "learner"
	Reachable bool     `json:"reachable"`
	Version   string   `json:"version"` // of fencelock; empty: unknown
	Etcd      string   `json:"etcd_version"`
	Revision  int64    `json:"revision,string"` // of its own data
	Term      uint64   `json:"raft_term"`
	Behind    uint64   `json:"raft_behind,string"` // log entries that the leader has applied and this member has not
	DBSize    int64    `json:"db_size"`            // bytes on disk
	DBInUse   int64    `json:"db_size_in_use"`     // bytes in use
	Errors    []string `json:"errors"`
}

// silentEndpoint is an endpoint that has not answered.
type silentEndpoint struct {
	Endpoint string `json:"endpoint"`
	Error    string `json:"error"`
}

func clusterStateOf(status admin.Status, quorum bool) clusterState {
	var led uint64
	for _, s := range status.Members {
		if s.Leader {
			led = max(led, s.Index)
		}
	}
	state := clusterState{Quorum: quorum, Cluster: output.Hex(status.Cluster), Members: []memberState{}, Silent: []silentEndpoint{}}
	state.Mixed = len(admin.Versions(status.Members)) > 1
	for _, s := range status.Members {
		m := memberState{
			ID:        s.Hex(),
			Name:      s.Name,
			Peers:     s.Peers,
			Clients:   append([]string{}, s.Clients...),
			Role:      roleOf(s),
			Reachable: s.Reachable,
			Version:   s.Version,
			Etcd:      s.EtcdVersion,
			Revision:  s.Revision,
			Term:      s.Term,
			Behind:    led - min(s.Index, led),
			DBSize:    s.DBSize,
			DBInUse:   s.DBInUse,
			Errors:    append([]string{}, s.Errors...),
		}
		if s.Err != nil {
			m.Errors = append(m.Errors, s.Err.Error())
		}
		state.Members = append(state.Members, m)
	}
	for _, s := range status.Silent {
		state.Silent = append(state.Silent, silentEndpoint{Endpoint: s.Endpoint, Error: s.Err.Error()})
	}
	return state
}

func roleOf(s admin.State) string {
	switch {
	case s.Learner:
		return "learner"
	case s.Leader:
		return "leader"
	}
	return "follower"
}

// Table lists the members, and then what is wrong with them and with the endpoints.
func (s clusterState) Table(w io.Writer) {
	if len(s.Members) > 0 {
		output.Row(w, "NAME", "ROLE", "STATE", "VERSION", "BEHIND", "REVISION", "DB SIZE", "CLIENT",
			output.Optional("PEER"), output.Optional("ID"), output.Optional("ETCD VERSION"))
	}
	var problems []string
	for _, m := range s.Members {
		behind, revision, size := "-", "-", "-"
		if m.Reachable {
			behind = strconv.FormatUint(m.Behind, 10)
			revision = strconv.FormatInt(m.Revision, 10)
			size = output.Bytes(m.DBSize)
		}
		output.Row(w, output.VisibleOr(m.Name, "-"), m.Role, m.state(), output.VisibleOr(m.Version, "unknown"), behind, revision, size,
			output.VisibleOr(strings.Join(m.Clients, ","), "-"), output.Visible(strings.Join(m.Peers, ",")), m.ID, output.VisibleOr(m.Etcd, "-"))
		if m.Name == "" {
			problems = append(problems, "member "+m.ID+": it was added at "+strings.Join(m.Peers, ",")+", and has never run")
		} else if len(m.Errors) > 0 {
			problems = append(problems, "member "+m.Name+": "+strings.Join(m.Errors, "; "))
		}
	}
	for _, e := range s.Silent {
		problems = append(problems, "endpoint "+e.Endpoint+": "+e.Error)
	}
	if s.Mixed {
		problems = append(problems, "The members run different versions of fencelock. Finish the upgrade, or roll it back.")
	}
	if len(problems) > 0 && len(s.Members) > 0 {
		fmt.Fprintln(w)
	}
	for _, problem := range problems {
		fmt.Fprintln(w, output.Visible(problem))
	}
	if len(problems) > 0 && s.Quorum { // without a quorum, the error is the summary
		fmt.Fprintln(w, "The cluster has a quorum.")
	}
}

func (m memberState) state() string {
	switch {
	case m.Name == "":
		return "not started"
	case !m.Reachable:
		return "unreachable"
	case len(m.Errors) > 0:
		return "unhealthy"
	}
	return "ok"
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
