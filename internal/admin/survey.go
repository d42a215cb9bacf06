package admin

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/envproxy"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// State is the status that a member reports about itself.
type State struct {
	Member
	Endpoint     string // the address that was queried
	Err          error  // why the endpoint did not respond, with advice; may match syscall.ECONNREFUSED
	NoConnection bool   // Err is a failure to connect, to complete a handshake or to speak gRPC, and not a timeout
	Reachable    bool   // if false, the fields below are not set

	Cluster  uint64 // the ID of the member's cluster
	Leader   bool
	LeaderID uint64 // the leader according to this member, or 0 if there is none
	Term     uint64

	Revision int64  // the revision of the member's local store
	Index    uint64 // the index of the last Raft log entry that the member applied
	DBSize   int64  // bytes on disk
	DBInUse  int64  // bytes in use
	Quota    int64  // maximum size of the database, in bytes
	DiskFree *int64 // bytes free on the volume of the data directory; nil if the member does not report it

	Alarms []Alarm  // those of the whole cluster, as far as this member knows
	Errors []string // the member's other problems

	Version     string // the fencelock version; empty if the member does not report it
	EtcdVersion string
	Timing      string // see [keys.MemberTiming]; empty if the member does not report it
}

// Versions returns the distinct versions of fencelock among the members that have answered, sorted. Members that do not
// report a version count as "unknown". More than one element means that the cluster is mixed.
func Versions(members []State) []string {
	var versions []string
	for _, m := range members {
		if m.Reachable {
			versions = append(versions, cmp.Or(m.Version, "unknown"))
		}
	}
	slices.Sort(versions)
	return slices.Compact(versions)
}

// Down reports whether the member is known to be stopped, because its own address refuses connections. A
// member that is neither Reachable nor Down may be healthy behind a firewall, or inside a container network.
func (s State) Down() bool { return errors.Is(s.Err, syscall.ECONNREFUSED) }

// Answered reports whether there is a member at the endpoint, even one that has no majority or refuses the user.
func (s State) Answered() bool { return !s.NoConnection && !errors.Is(s.Err, errSilent) }

// Survey returns the state of each member of list, in the same order. It queries both the members'
// own addresses and the client's endpoints, matches the responses by member ID, and waits for at
// most one request timeout. If a member does not respond, Err is the error from its own address.
func (c *Client) Survey(ctx context.Context, list List) []State {
	states := make([]State, len(list.Members))
	for i, m := range list.Members {
		states[i].Member = m
	}

	left := len(states)
	for s := range c.states(ctx, c.addresses(list)) {
		if !s.Reachable {
			for i, known := range states {
				if !known.Reachable && slices.Contains(known.Clients, s.Endpoint) {
					states[i].Err = s.Err
					if s.Down() { // the address is the member's own, so --endpoints is not at fault
						states[i].Err = fmt.Errorf("%w: nothing is listening at %s; start the member",
							syscall.ECONNREFUSED, hostOf(s.Endpoint))
					}
				}
			}
			continue
		}

		i := slices.IndexFunc(states, func(known State) bool { return known.ID == s.ID && !known.Reachable })
		if i < 0 || s.Cluster != list.Cluster {
			continue
		}
		s.Member = list.Members[i]
		list.nameAlarms(s.Alarms)
		states[i] = s
		left--
		if left == 0 {
			break // the other addresses are dead, or belong to members that have answered
		}
	}
	return states
}

// Probe returns the state of each of the client's endpoints, in order. Only the ID and Learner fields
// of Member are set. With [clientv3.WithRequireLeader], a member without a leader reports an error.
func (c *Client) Probe(ctx context.Context) []State {
	endpoints := c.etcd.Endpoints()
	states := slices.SortedFunc(c.states(ctx, endpoints), func(a, b State) int {
		return slices.Index(endpoints, a.Endpoint) - slices.Index(endpoints, b.Endpoint)
	})

	var handshakes sync.WaitGroup
	for i, s := range states {
		if errors.Is(s.Err, errClosed) {
			handshakes.Go(func() {
				if c.usesTLS(ctx, s.Endpoint) {
					states[i].Err = envproxy.Append(errClosedByTLS, c.proxyAdvice(s.Endpoint))
				}
			})
		}
	}
	handshakes.Wait()
	return states
}

// proxyAdvice says how to reach an address without the proxy, or returns "" if no proxy is involved.
func (c *Client) proxyAdvice(address string) string {
	return envproxy.Advice(c.etcd.Endpoints(), address)
}

// usesTLS reports whether an endpoint answers a TLS handshake. It sends no data, and so does not
// verify the certificate.
func (c *Client) usesTLS(ctx context.Context, endpoint string) bool {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}}
	conn, err := dialer.DialContext(ctx, "tcp", hostOf(endpoint))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// Status is the state of a cluster, as seen through the client's endpoints.
type Status struct {
	Cluster uint64  // the cluster's ID; 0 if no member has answered
	Members []State // based on one member's local list if there is no quorum
	Silent  []State // endpoints that did not respond, except those whose failure already appears in Members
}

// Status queries all members and endpoints for their state. The error is nil if the endpoints belong to a
// single cluster that has a quorum and accepts the user. The status is returned even if there is an error.
func (c *Client) Status(ctx context.Context) (Status, error) {
	bounded, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	list, quorumErr := c.Members(bounded) // first, because it waits for members that are starting

	var endpoints []State
	var probing sync.WaitGroup
	probing.Go(func() { endpoints = c.Probe(ctx) })
	if quorumErr != nil {
		list, _ = c.LocalMembers(ctx) // if that fails too, the endpoints say why
	}

	status := Status{Cluster: list.Cluster}
	if len(list.Members) > 0 {
		status.Members = c.Survey(ctx, list)
	}
	probing.Wait()

	// The quorum may have been lost or regained during the survey, which takes long if a member does not answer.
	lost := quorumErr == nil && slices.ContainsFunc(status.Members, func(m State) bool { return m.LeaderID == 0 })
	regained := quorumErr != nil && !refused(quorumErr) && slices.ContainsFunc(status.Members, func(m State) bool { return m.Leader })
	if lost || regained {
		again, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		_, quorumErr = c.Members(again)
	}

	for _, s := range endpoints {
		explained := func(m State) bool {
			return !m.Reachable && slices.ContainsFunc(m.Clients, func(url string) bool { return hostOf(url) == hostOf(s.Endpoint) })
		}
		if !s.Reachable && !slices.ContainsFunc(status.Members, explained) {
			status.Silent = append(status.Silent, s)
		}
	}

	if err := checkEndpoints(endpoints); err != nil {
		return status, err
	}
	switch {
	case quorumErr == nil || ctx.Err() != nil || refused(quorumErr):
		return status, quorumErr
	case len(status.Members) == 0 && len(status.Silent) == len(endpoints): // the cluster may well be healthy
		return status, c.withProxyAdvice(fmt.Errorf("no member answered: cluster %w (gave up after %v); "+
			"are the members running, and are the endpoints and TLS settings right?",
			fencing.ErrUnavailable, c.timeout))
	}
	return status, fmt.Errorf("no quorum: cluster %w (gave up after %v); "+
		"are a majority of the members running, and can they reach each other?",
		fencing.ErrUnavailable, c.timeout)
}

// hostOf returns an endpoint without its scheme.
func hostOf(endpoint string) string {
	if _, host, ok := strings.Cut(endpoint, "://"); ok {
		return host
	}
	return endpoint
}

// checkEndpoints returns an error if an endpoint refuses the user, or if the endpoints belong to different clusters.
func checkEndpoints(states []State) error {
	var first State
	for _, s := range states {
		switch {
		case errors.Is(s.Err, rpctypes.ErrUserEmpty):
			return fmt.Errorf("this cluster has users (%w): log in with --user, or with a client certificate", s.Err)
		case errors.Is(s.Err, rpctypes.ErrPermissionDenied): // every user may ask for the status
			return fmt.Errorf("%w: the cluster has no user with this name, or with the common name of this certificate; "+
				"ask an administrator to add it", s.Err)
		case !s.Reachable:
		case !first.Reachable:
			first = s
		case s.Cluster != first.Cluster:
			return fmt.Errorf("%s and %s belong to different clusters, %x and %x, and a lock has a holder in each; "+
				"leave one out of the endpoints everywhere, and stop the cluster that you do not want",
				first.Endpoint, s.Endpoint, first.Cluster, s.Cluster)
		}
	}
	return nil
}

// addresses returns the client's endpoints, and the addresses that the members advertise.
func (c *Client) addresses(list List) []string {
	addresses := slices.Clone(c.etcd.Endpoints())
	for _, m := range list.Members {
		addresses = append(addresses, m.Clients...)
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

// states yields the state of each endpoint as soon as it has answered or failed.
func (c *Client) states(ctx context.Context, endpoints []string) iter.Seq[State] {
	status := func(ctx context.Context, conn *grpc.ClientConn) (statusResponse, error) {
		var header metadata.MD
		resp, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.Header(&header))
		return statusResponse{resp, header}, err
	}

	return func(yield func(State) bool) {
		for a := range broadcast(ctx, c, endpoints, status) {
			if !yield(c.stateOf(a)) {
				return
			}
		}
	}
}

// statusResponse is etcd's response to Status, and the header that a member adds to it.
type statusResponse struct {
	*pb.StatusResponse
	header metadata.MD
}

func (c *Client) stateOf(a wait.Answer[string, statusResponse]) State {
	if a.Err != nil {
		_, fromMember := errors.AsType[rpctypes.EtcdError](a.Err)
		notGRPC := strings.Contains(a.Err.Error(), "content-type") // as from the HTTP port; gRPC derives the code from the HTTP status
		noConnection := !fromMember && (status.Code(a.Err) == codes.Unavailable || notGRPC)
		state := State{Endpoint: a.From, Err: explainEndpoint(a.Err), NoConnection: noConnection}
		if advice := c.proxyAdvice(a.From); advice != "" && !fromMember {
			state.Err = envproxy.Append(explainProxied(a.Err), advice)
		}
		return state
	}

	s := a.Value
	alarms, problems := splitAlarms(s.Errors)
	var diskFree *int64
	if free, err := strconv.ParseInt(strings.Join(s.header.Get(keys.MemberDiskFree), ","), 10, 64); err == nil {
		diskFree = &free
	}

	return State{
		Member:    Member{ID: s.Header.MemberId, Learner: s.IsLearner},
		Endpoint:  a.From,
		Reachable: true,
		Cluster:   s.Header.ClusterId,
		Leader:    s.Leader != 0 && s.Leader == s.Header.MemberId,
		LeaderID:  s.Leader,
		Term:      s.RaftTerm,
		Revision:  s.Header.Revision,
		Index:     s.RaftAppliedIndex,
		DBSize:    s.DbSize,
		DBInUse:   s.DbSizeInUse,
		Quota:     s.DbSizeQuota,
		DiskFree:  diskFree,
		Alarms:    alarms,
		Errors:    problems,

		Version:     strings.Join(s.header.Get(keys.MemberVersion), ","),
		EtcdVersion: s.Version,
		Timing:      strings.Join(s.header.Get(keys.MemberTiming), ","),
	}
}

// broadcast sends a read to all endpoints at once, and yields their answers as they arrive.
func broadcast[T any](ctx context.Context, c *Client, endpoints []string, send request[T]) iter.Seq[wait.Answer[string, T]] {
	return wait.Each(ctx, endpoints, func(ctx context.Context, endpoint string) (T, error) {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return sendTo(ctx, c, endpoint, send)
	})
}

// request sends a gRPC request over a connection to one member.
type request[T any] func(context.Context, *grpc.ClientConn) (T, error)

// sendTo sends a request to one endpoint. Unlike etcd's client, it fails as soon as the connection does.
func sendTo[T any](ctx context.Context, c *Client, endpoint string, send request[T]) (resp T, err error) {
	conn, err := c.etcd.Dial(endpoint)
	if err != nil {
		return resp, err
	}
	defer conn.Close()
	resp, err = send(ctx, conn)
	return resp, clientv3.ContextError(ctx, err)
}
