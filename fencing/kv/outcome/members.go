package outcome

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/endpointsharding"
	"google.golang.org/grpc/balancer/pickfirst"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// Members remembers which member of a cluster answers. Requests and streams stay with
// this member until [Ask] gets no answer from it and another one takes over.
//
// By default, an etcd client sends each request to the next member in turn. If one of
// three members hangs, every third request goes there.
type Members struct {
	// OnUnreachable, if set, is called when a request finds that no member accepts a
	// connection, once for each outage. That request waits for it.
	OnUnreachable func(reason error)

	unreachable atomic.Pointer[noConnection] // nil once a request has found a connection
	clusters    atomic.Pointer[clusterCheck] // nil before RequireOneCluster
	generation  atomic.Int64                 // selects the member, among those that are connected
	latency     atomic.Int64                 // of recent requests, smoothed

	mu               sync.Mutex
	releaseStream    func() // ends the watch that keeps a stream open
	streamGeneration int64
	streamUntil      time.Time
}

// NewMembers returns a Members that starts with a member chosen by the seed.
func NewMembers(seed int64) *Members {
	m := &Members{}
	m.generation.Store(seed & 0xff)
	return m
}

// Generation returns a number that changes whenever another member takes over. Streams that
// were started before should then be started again.
func (m *Members) Generation() int64 { return m.generation.Load() }

// Failover moves on to the next member, unless another call has done so since generation.
func (m *Members) Failover(generation int64) { m.generation.CompareAndSwap(generation, generation+1) }

// reconnect sets how often to try a member that cannot be reached. gRPC's default pauses
// grow to two minutes, so after a long outage, locks would be out of reach for that long.
var reconnect = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
	MinConnectTimeout: 5 * time.Second,
}

// Options returns the dial options for an etcd client. Without them, the client uses the
// members in turn, and Ask still gets an answer from one that is alive.
func (m *Members) Options() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithConnectParams(reconnect),
		grpc.WithDisableServiceConfig(), // etcd's own selects round robin
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"` + policy + `":{}}]}`),
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if !anyCluster(req) {
				if err := m.CheckCluster(ctx); err != nil {
					return err
				}
			}
			generation := m.Generation()
			err := invoke(m.route(ctx), method, req, reply, cc, opts...)
			if ctx.Value(attemptKey{}) == nil && byLearner(err) {
				m.Failover(generation) // etcd's client repeats the request, and must not reach the learner again
			}
			return withReason(err)
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := open(m.route(ctx), desc, cc, method, opts...)
			if err != nil {
				return nil, err
			}
			return strictStream{stream}, nil
		}),
	}
}

// withReason returns why there was no connection, if a request has waited for one in
// vain. etcd's client would only report a timeout.
func withReason(err error) error {
	if status.Code(err) == codes.DeadlineExceeded && dialError(err) != "" {
		return dialError(err)
	}
	return err
}

// dialError returns the reason in gRPC's error for a failed dial, or "".
func dialError(err error) noConnection {
	_, reason, _ := strings.Cut(err.Error(), "Error while dialing: ")
	return noConnection(strings.TrimSuffix(reason, `"`))
}

// Unreachable returns why the last request found no connection to any member, or nil if it
// found one.
func (m *Members) Unreachable() error {
	if reason := m.unreachable.Load(); reason != nil {
		return *reason
	}
	return nil
}

// noConnection is the reason why there was no connection.
type noConnection string

func (e noConnection) Error() string { return string(e) }

// GRPCStatus returns a code for which Ask tries another member, but etcd's client does
// not repeat the request itself.
func (e noConnection) GRPCStatus() *status.Status { return status.New(codes.Aborted, string(e)) }

// attempt selects the member for a request: the current one, or the n-th after it. If a
// learner refuses a request, etcd's client repeats it, and each repetition goes to the
// next member.
type attempt struct {
	members    *Members // nil if the request may use a connection to a single member
	generation int64
	n          atomic.Int64
}

type attemptKey struct{}

func (m *Members) attempt(ctx context.Context, generation, n int64) context.Context {
	a := &attempt{members: m, generation: generation}
	a.n.Store(n)
	return context.WithValue(ctx, attemptKey{}, a)
}

// Destination returns which of n connected members a request with this context goes to.
func Destination(ctx context.Context, n int) int {
	if a, ok := ctx.Value(attemptKey{}).(*attempt); ok {
		return int((a.generation + a.n.Load()) % int64(n))
	}
	return 0
}

// route sends a request that was not made by Ask to the current member.
func (m *Members) route(ctx context.Context) context.Context {
	if ctx.Value(attemptKey{}) != nil {
		return ctx
	}
	return context.WithValue(ctx, attemptKey{}, &attempt{generation: m.Generation()})
}

// observe records how long a request took.
func (m *Members) observe(took time.Duration) {
	old := m.latency.Load()
	m.latency.Store(old + (int64(took)-old)/8)
}

// patience returns how long to wait for an answer before another member is asked, too. It
// allows for a slow disk or link, where a second copy would only add to the load.
func (m *Members) patience(ctx context.Context) time.Duration {
	size, _ := ctx.Value(sizeKey{}).(int)
	return min(max(8*time.Duration(m.latency.Load()), minPatience), maxPatience) + time.Duration(size)*time.Microsecond
}

type sizeKey struct{}

// WithSize makes [Ask] wait longer before it sends copies of a request with this many
// bytes: 1 s for each megabyte.
func WithSize(ctx context.Context, bytes int) context.Context {
	return context.WithValue(ctx, sizeKey{}, bytes)
}

// policy is the name of the load balancing policy that Members uses.
const policy = "fencelock_members"

func init() { balancer.Register(builder{}) } // gRPC finds policies by name, and accepts them only during initialization

type builder struct{}

func (builder) Name() string { return policy }

// Build returns a balancer that connects to every member, as round robin does, but picks
// them with picker.
func (builder) Build(cc balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	return endpointsharding.NewBalancer(connection{cc}, opts, balancer.Get(pickfirst.Name).Build, endpointsharding.Options{})
}

type connection struct{ balancer.ClientConn }

func (c connection) UpdateState(s balancer.State) {
	all := slices.DeleteFunc(slices.Clone(endpointsharding.ChildStatesFromPicker(s.Picker)), func(member endpointsharding.ChildState) bool {
		return len(member.Endpoint.Addresses) == 0
	})
	slices.SortFunc(all, func(a, b endpointsharding.ChildState) int {
		return cmp.Compare(a.Endpoint.Addresses[0].Addr, b.Endpoint.Addresses[0].Addr)
	})
	var ready []endpointsharding.ChildState
	for _, member := range all {
		if member.State.ConnectivityState == connectivity.Ready {
			ready = append(ready, member)
		}
	}
	if len(ready) > 0 {
		s.Picker = picker(ready)
	} else if s.ConnectivityState == connectivity.TransientFailure {
		s.Picker = failedPicker{s.Picker}
	}
	s.Picker = endpointPicker{s.Picker, all}
	c.ClientConn.UpdateState(s)
}

// endpointKey is the context key of an int that selects an endpoint, connected or not.
type endpointKey struct{}

// endpointPicker serves requests with an endpointKey, and passes all others on.
type endpointPicker struct {
	balancer.Picker
	all []endpointsharding.ChildState // sorted by address
}

func (p endpointPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	if i, ok := info.Ctx.Value(endpointKey{}).(int); ok && len(p.all) > 0 {
		return p.all[i%len(p.all)].State.Picker.Pick(info)
	}
	return p.Picker.Pick(info)
}

// picker has the connected members, sorted by address.
type picker []endpointsharding.ChildState

func (p picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	i := int64(0)
	if a, ok := info.Ctx.Value(attemptKey{}).(*attempt); ok {
		i = a.generation + a.n.Add(1) - 1
		if a.members != nil {
			a.members.unreachable.Store(nil)
		}
	}
	return p[i%int64(len(p))].State.Picker.Pick(info)
}

// failedPicker records why no member can be dialed. gRPC itself lets requests wait for a
// connection, and gives the reason only to those that time out.
type failedPicker struct{ balancer.Picker }

func (p failedPicker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	result, err := p.Picker.Pick(info)
	a, ours := info.Ctx.Value(attemptKey{}).(*attempt)
	if !ours || a.members == nil || err == nil {
		return result, err
	}
	if m, reason := a.members, dialError(err); reason != "" {
		if m.unreachable.Swap(&reason) == nil && m.OnUnreachable != nil {
			m.OnUnreachable(reason)
		}
	}
	return result, err
}
