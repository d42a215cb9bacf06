package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/output"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/config"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func NewStatusCommand(a *app.App) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the members and their state",
		Long: `Show each member's role, state and lag behind the leader (in Raft log entries),
and how many more members the cluster can lose. Members are queried at their own addresses
and at --endpoints. A terminal shows only the columns that fit; add "| cat" to see all.

STATE is one of:
  ok            it responded, has a leader, and reports no problem
  low disk      it works, but its disk is nearly full
  unhealthy     it has no leader, reports an alarm, or cannot commit writes
  unreachable   it did not respond; it may be down, or only unreachable from here
  not joined    it was added to the cluster, but has not joined yet

The exit code is 0 if the cluster has a quorum (a majority of the voting members), even if
some members are not ok. Without a quorum, the exit code is 1 and the list may be out of
date, because it comes from a single member. The exit code is also 1 if the endpoints
belong to different clusters or refuse the user.

The output also gives the cluster's ID, and says if the members' quotas differ or if
authentication is off.`,
		Args: app.Args(0, 0, "no arguments"),
		RunE: app.Interruptible(func(cmd *cobra.Command, _ []string) error {
			return a.WithClient(cmd, func(c *app.Client, cfg config.Config) error {
				cluster := admin.New(admin.Config{Etcd: c.Etcd(), Timeout: cfg.Client.RequestTimeout})
				status, err := cluster.Status(cmd.Context())
				if app.IsAny(err, rpctypes.ErrUserEmpty, rpctypes.ErrPermissionDenied) { // a refused user says nothing about the members
					return app.WithCommand(cmd, err)
				}

				state := clusterStateOf(status, err == nil)
				if err != nil {
					err = fmt.Errorf("status of %s: %w", strings.Join(cfg.Client.Endpoints, ", "), err)
				} else if enabled, err := cluster.AuthEnabled(cmd.Context()); err == nil { // plain etcd may reveal this only to root
					state.Auth = &enabled
				}
				return errors.Join(a.Print(cfg.Output, state), err)
			})
		}),
	}
}

// clusterState is the result of "status".
type clusterState struct {
	Quorum  bool             `json:"quorum"`                 // a majority answered a read
	Cluster string           `json:"cluster_id"`             // in hex, as in etcdctl
	Mixed   bool             `json:"mixed_versions"`         // the members that answered run different versions of fencelock
	Auth    *bool            `json:"auth_enabled,omitempty"` // nil if unknown
	Members []memberState    `json:"members"`
	Silent  []silentEndpoint `json:"silent_endpoints"`

	voters    diagnose.Voters
	hasLeader bool // the leader has answered, so the members can be compared with it
	stuck     bool // the leader cannot commit
	alarms    []admin.Alarm
	quotas    string // see admin.DifferentQuotas
}

// memberState is the state of one member.
type memberState struct {
	ID        string   `json:"id"`   // in hex, as in etcdctl
	Name      string   `json:"name"` // empty if the member was added but has not joined yet
	Peers     []string `json:"peer_urls"`
	Clients   []string `json:"client_urls"`
	Role      string   `json:"role"` // "leader", "follower", "learner" or "unknown"
	Reachable bool     `json:"reachable"`
	Version   string   `json:"version"` // the fencelock version; empty if unknown
	Etcd      string   `json:"etcd_version"`
	Revision  int64    `json:"revision,string"` // the revision of the member's own copy of the data
	Term      uint64   `json:"raft_term"`
	Behind    uint64   `json:"raft_behind,string"`  // log entries that the leader has applied and this member has not
	DBSize    int64    `json:"db_size"`             // bytes on disk
	DBInUse   int64    `json:"db_size_in_use"`      // bytes in use
	Quota     int64    `json:"quota"`               // bytes; 0 if unknown
	DiskFree  *int64   `json:"disk_free,omitempty"` // bytes; nil if unknown
	DiskLow   bool     `json:"disk_low"`
	Errors    []string `json:"errors"`

	problems []string // Errors without the alarms, which all members share, and with the warning about the disk
}

// silentEndpoint is an endpoint that has not answered.
type silentEndpoint struct {
	Endpoint string `json:"endpoint"`
	Error    string `json:"error"`
}

func clusterStateOf(status admin.Status, quorum bool) clusterState {
	var leaderIndex uint64
	for _, s := range status.Members {
		if s.Leader {
			leaderIndex = max(leaderIndex, s.Index)
		}
	}

	state := clusterState{Quorum: quorum, Cluster: output.Hex(status.Cluster), Members: []memberState{}, Silent: []silentEndpoint{}}
	state.Mixed = len(admin.Versions(status.Members)) > 1
	state.quotas = admin.DifferentQuotas(status.Members)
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
			Behind:    leaderIndex - min(s.Index, leaderIndex),
			DBSize:    s.DBSize,
			DBInUse:   s.DBInUse,
			Quota:     s.Quota,
			DiskFree:  s.DiskFree,
			DiskLow:   s.DiskLow(),
			Errors:    append([]string{}, s.Errors...),
		}
		if s.Err != nil {
			m.Errors = append(m.Errors, s.Err.Error())
		}

		m.problems = slices.Clone(m.Errors)
		if m.DiskLow {
			m.problems = append(m.problems, fmt.Sprintf("its disk has only %s free, and it exits if that runs out; "+
				"make room until %s are free", output.Bytes(*s.DiskFree), output.Bytes(s.DiskWanted())))
		}
		for _, alarm := range s.Alarms {
			m.Errors = append(m.Errors, alarm.String())
		}

		state.Members = append(state.Members, m)
		state.count(s)
	}

	for _, s := range status.Silent {
		state.Silent = append(state.Silent, silentEndpoint{Endpoint: s.Endpoint, Error: s.Err.Error()})
	}
	return state
}

// count adds a member to the summary.
func (s *clusterState) count(m admin.State) {
	s.hasLeader = s.hasLeader || m.Leader
	for _, alarm := range m.Alarms {
		if !slices.Contains(s.alarms, alarm) {
			s.alarms = append(s.alarms, alarm)
		}
	}
	s.stuck = s.stuck || slices.ContainsFunc(m.Errors, func(text string) bool { return strings.HasPrefix(text, keys.NothingCommitted) })
	if m.Learner {
		return
	}

	s.voters.All++
	switch {
	case m.Reachable && m.LeaderID != 0:
		s.voters.Available++
	case !m.Reachable && !m.Down():
		s.voters.Unknown++
	}
}

func roleOf(s admin.State) string {
	switch {
	case s.Learner:
		return "learner"
	case s.Leader:
		return "leader"
	case !s.Reachable:
		return "unknown"
	}
	return "follower"
}

// Table lists the members, and then what is wrong with them and with the endpoints.
func (s clusterState) Table(w io.Writer) {
	if len(s.Members) > 0 {
		header := []string{"NAME", "ROLE", "STATE"}
		for _, title := range []string{"VERSION", "BEHIND", "REVISION", "DB SIZE", "CLIENT", "PEER", "ID", "ETCD VERSION"} {
			header = append(header, output.OmitIfNarrow(title))
		}
		output.Row(w, header...)
	}

	var problems []string
	for _, m := range s.Members {
		behind, revision, size := "-", "-", "-"
		if m.Reachable && s.hasLeader {
			behind = strconv.FormatUint(m.Behind, 10)
		}
		if m.Reachable {
			revision = strconv.FormatInt(m.Revision, 10)
			size = output.Bytes(m.DBSize)
		}
		name := output.VisibleOr(m.Name, "-")
		version := output.VisibleOr(m.Version, "unknown")
		clients := output.VisibleOr(strings.Join(m.Clients, ","), "-")
		peers := output.Visible(strings.Join(m.Peers, ","))
		output.Row(w, name, m.Role, m.state(), version, behind, revision, size, clients, peers, m.ID, output.VisibleOr(m.Etcd, "-"))

		if m.Name == "" {
			problems = append(problems, "member "+m.ID+": it was added at "+strings.Join(m.Peers, ",")+", but has not joined yet")
		} else if len(m.problems) > 0 {
			problems = append(problems, "member "+m.Name+": "+strings.Join(m.problems, "; "))
		}
	}

	for _, e := range s.Silent {
		problems = append(problems, "endpoint "+e.Endpoint+": "+e.Error)
	}
	for _, alarm := range s.alarms {
		problems = append(problems, alarm.String())
	}
	if s.quotas != "" {
		problems = append(problems, "The members' quotas differ: "+s.quotas+".",
			"The lowest limits the whole cluster, so give all members the same --quota.")
	}
	if s.Mixed {
		problems = append(problems, "The members run different versions of fencelock. If you are upgrading, finish or roll back.")
	}

	if len(s.Members) > 0 {
		fmt.Fprintln(w)
	}
	for _, problem := range problems {
		fmt.Fprintln(w, output.Visible(problem))
	}
	if len(s.alarms) > 0 {
		fmt.Fprintln(w, "No lock can be acquired while an alarm is active. See: fencelock alarm --help")
	}
	if s.Auth != nil && !*s.Auth {
		fmt.Fprintln(w, authIsOff)
	}
	if len(s.Members) > 0 { // they are the members of this cluster, even if an endpoint belongs to another
		fmt.Fprintln(w, "Cluster ID: "+s.Cluster)
	}

	switch {
	case !s.Quorum: // the error is the summary
	case s.stuck:
		fmt.Fprintln(w, "The cluster has a quorum, but commits no writes, so no lock can be acquired.")
	default:
		fmt.Fprintln(w, "The cluster has a quorum. "+s.voters.Tolerance())
	}
}

func (m memberState) state() string {
	switch {
	case m.Name == "":
		return "not joined"
	case !m.Reachable:
		return "unreachable"
	case len(m.Errors) > 0:
		return "unhealthy"
	case m.DiskLow:
		return "low disk"
	}
	return "ok"
}

const (
	// healthTimeout bounds a health check. A member may take up to a second to find out whether it is ready.
	healthTimeout = 3 * time.Second

	// maxHealthBytes is far more than the size of a member's answer.
	maxHealthBytes = 4 << 10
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
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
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

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxHealthBytes))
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
