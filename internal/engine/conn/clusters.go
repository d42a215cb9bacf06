package conn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// ErrTwoClusters means that a request was not sent because the endpoints lead to two
// clusters.
var ErrTwoClusters = errors.New("the endpoints lead to two clusters")

const (
	// surveyGrace is how long the first request waits for the other endpoints once one has
	// answered: several round trips for a TLS handshake between regions. A member that hangs
	// delays the start of every client by this much.
	surveyGrace = 500 * time.Millisecond

	// surveyTimeout is how long a survey waits for an endpoint. Its result is used for surveyEvery, or for
	// surveyEveryIfComplete if all endpoints answered.
	surveyTimeout         = 5 * time.Second
	surveyEvery           = 10 * time.Second
	surveyEveryIfComplete = time.Minute
)

// clusterCheck keeps a client from using two clusters, each of which would grant the same
// lock. Members refuse peers of another cluster, but not clients.
//
// A survey asks all endpoints for their cluster ID. Requests wait for the first survey that reaches a member,
// because a short-lived client sends all its requests to one endpoint and would never notice the others.
// Later surveys run concurrently with the requests that trigger them. IDs are compared only within a survey,
// so a client keeps working after its cluster has been restored.
//
// Surveys are repeated even if no connection has changed, because a gRPC proxy can reroute an open connection
// to another cluster.
type clusterCheck struct {
	etcd          *clientv3.Client
	latency       *latency // seeded with a survey's first answer, so that the next request knows how slow the cluster is
	onTwoClusters func(error)
	versions      versionCheck

	ctx    context.Context // ends with Conn.Close
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	ready chan struct{} // closed when requests may proceed; if nil, the next request waits for a survey
	due   time.Time     // when the next survey is due
	err   error         // never cleared once set

	patience time.Duration // replaces surveyTimeout while first surveys time out, so that slow members are reached in the end
}

func newClusterCheck(etcd *clientv3.Client, l *latency, onTwoClusters func(error)) *clusterCheck {
	check := &clusterCheck{etcd: etcd, latency: l, onTwoClusters: onTwoClusters}
	check.ctx, check.cancel = context.WithCancel(context.Background())
	return check
}

// CheckClusterID returns an error that matches [ErrTwoClusters] once the endpoints have been found to lead to
// two clusters. The error is permanent. The first call blocks until the endpoints answer or ctx ends.
// Every request is checked, whoever sends it.
func (c *Conn) CheckClusterID(ctx context.Context) error {
	if check := c.clusters.Load(); check != nil {
		return check.wait(ctx)
	}
	return nil
}

func (c *clusterCheck) wait(ctx context.Context) error {
	select {
	case <-c.refresh(ctx):
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// NoteCluster records the ID of the cluster that granted a lease or reported one as unknown, and calls OnNewCluster if
// the ID has changed. The ID is derived from random numbers drawn when the cluster is created or restored, so it
// changes even if the addresses stay the same. The revision cannot reveal a restore, because it keeps rising.
func (c *Conn) NoteCluster(id uint64) {
	if old := c.cluster.Swap(id); old != 0 && id != 0 && old != id && c.config.OnNewCluster != nil {
		c.config.OnNewCluster(old, id)
	}
}

// ClusterID asks one member for the ID of its cluster; see [keys.ClusterIDOnly].
func ClusterID(ctx context.Context, etcd *clientv3.Client) (uint64, error) {
	return clusterID(ctx, etcd.ActiveConnection())
}

func clusterID(ctx context.Context, member *grpc.ClientConn) (uint64, error) {
	resp, err := briefStatus(ctx, member)
	return resp.GetHeader().GetClusterId(), err
}

// briefStatus requests a member's status. Our members report only the cluster's ID, and a plain etcd reports everything.
func briefStatus(ctx context.Context, member *grpc.ClientConn, opts ...grpc.CallOption) (*pb.StatusResponse, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, keys.ClusterIDOnly, "true")
	return pb.NewMaintenanceClient(member).Status(ctx, &pb.StatusRequest{}, opts...)
}

// anyCluster reports whether a request is exempt from the cluster check, because it is needed to identify the
// clusters.
func anyCluster(req any) bool {
	switch req.(type) {
	case *pb.StatusRequest, *pb.MemberListRequest, *pb.AuthenticateRequest:
		return true
	}
	return false
}

type skipRecheckKey struct{}

// SkipClusterIDRecheck keeps a request from starting another survey of the endpoints' cluster IDs. The request still
// waits for the first survey, and fails if any has found two clusters. It is meant for the reads that an idle client
// uses to check its claims: they create no claims, and after an election a whole fleet sends them at once.
func SkipClusterIDRecheck(ctx context.Context) context.Context {
	return context.WithValue(ctx, skipRecheckKey{}, true)
}

// refresh starts a survey if one is due, as the caller in ctx, if any. It returns a channel that is closed
// when requests may proceed.
func (c *clusterCheck) refresh(ctx context.Context) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ready != nil && (c.err != nil || time.Now().Before(c.due) || ctx.Value(skipRecheckKey{}) != nil) {
		return c.ready
	}

	c.due = time.Now().Add(surveyEvery)
	ready := make(chan struct{})
	if c.ready == nil {
		c.ready = ready
	}

	endpoints := len(c.etcd.Endpoints())
	if endpoints < 2 || c.ctx.Err() != nil {
		close(ready)
		return c.ready
	}

	surveying := c.ctx
	if caller, ok := outgoing.CallerOf(ctx); ok { // plain etcd requires a login
		surveying = outgoing.WithCaller(c.ctx, outgoing.Caller{Token: caller.Token})
	}
	timeout := max(c.patience, surveyTimeout)
	c.work.Go(func() { c.survey(surveying, endpoints, timeout, ready) })
	return c.ready
}

// survey compares the clusters of all endpoints. It closes ready when all have answered or
// failed, or surveyGrace after the first answer.
func (c *clusterCheck) survey(ctx context.Context, endpoints int, timeout time.Duration, ready chan struct{}) {
	release := sync.OnceFunc(func() { close(ready) })
	defer release()

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	began := time.Now()
	ask := func(ctx context.Context, i int) (uint64, error) {
		resp, err := briefStatus(context.WithValue(ctx, endpointKey{}, i), c.etcd.ActiveConnection())
		c.versions.note(i, resp.GetVersion(), err)
		return resp.GetHeader().GetClusterId(), err
	}

	var grace *time.Timer
	var cluster uint64
	complete := true
	for a := range wait.Each(ctx, indexes(endpoints), ask) {
		complete = complete && a.Value != 0
		if grace == nil && final(a.Err) {
			if c.latency.recent() == 0 {
				c.latency.record(time.Since(began), false)
			}
			grace = time.AfterFunc(surveyGrace, release)
		}

		switch {
		case a.Value == 0:
		case cluster == 0:
			cluster = a.Value
		case cluster != a.Value:
			c.refuse(twoClustersError{cluster, a.Value})
			cancel()
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if complete {
		c.due = began.Add(surveyEveryIfComplete)
	}
	if grace != nil {
		grace.Stop()
		c.patience = 0
	} else if c.ready == ready { // no member has ever been reached
		c.ready = nil
		if ctx.Err() != nil {
			c.patience = min(2*timeout, maxUnanswered)
		}
	}
}

// indexes returns the numbers from 0 to n-1.
func indexes(n int) []int {
	all := make([]int, n)
	for i := range all {
		all[i] = i
	}
	return all
}

func (c *clusterCheck) refuse(err error) {
	c.mu.Lock()
	first := c.err == nil
	if first {
		c.err = err
	}
	c.mu.Unlock()

	if first && c.onTwoClusters != nil {
		c.onTwoClusters(err)
	}
}

// close cancels any running survey and waits for it to return.
func (c *clusterCheck) close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.work.Wait()
}

// twoClustersError holds the IDs of the two clusters.
type twoClustersError struct{ one, other uint64 }

func (e twoClustersError) Error() string {
	return fmt.Sprintf("%v, %x and %x: a lock could have a holder in each; list the endpoints of only one cluster",
		ErrTwoClusters, e.one, e.other)
}

func (e twoClustersError) Unwrap() error { return ErrTwoClusters }

// GRPCStatus returns a code for which neither Hedge nor etcd's client repeats the request.
func (e twoClustersError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}
