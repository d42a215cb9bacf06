// Package archive reads the history that the members keep, and merges their records into one.
//
// Unlike all other requests, these go to every member, because each has its own gaps: it was
// stopped, cut off, or not there yet. [Members.Read] collects their pages, and [Merge] combines them.
// [Members.Tail] serves a follower from one member at a time, and asks the others only about its gaps.
package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// ErrNotKept is history.ErrNotKept.
var ErrNotKept = errors.New("the members keep no history")

const (
	op = "read the history"

	// grace is how long to wait for the other members after the first answer, in addition to the time that answer took.
	grace = time.Second

	// maxPageBytes limits the size of an answer. Answers stay within a few MiB, unless a single revision has more events than that.
	maxPageBytes = 256 << 20
)

// Members is a connection to each address at which a member may answer. It is not safe for concurrent use.
type Members struct {
	conn    *conn.Conn
	cluster uint64
	voters  []*pb.Member

	all       []*grpc.ClientConn
	addresses []*grpc.ClientConn // the connections that still get requests

	missed map[uint64]bool        // the members that have left a request unanswered
	failed map[uint64]memberError // the members that answered with an error instead of their record

}

// memberError means that a member is up, but cannot provide the record that was asked for.
type memberError struct {
	member uint64
	name   string // set by [Members.named]
	reason string // continues a sentence that begins with the member's name
}

func (e memberError) Error() string { return "member " + e.name + " " + e.reason }

// Is matches ErrUnavailable, whose text would be wrong here: only the history is unavailable, not the cluster.
func (e memberError) Is(target error) bool { return target == fencing.ErrUnavailable }

// Dial lists the members, which needs no quorum. The caller must close the result.
func Dial(ctx context.Context, c *conn.Conn) (*Members, error) {
	list, err := conn.Call(ctx, c, op, func(ctx context.Context) (*clientv3.MemberListResponse, error) {
		return c.Etcd.MemberList(ctx, clientv3.WithSerializable())
	})
	if err != nil {
		return nil, err
	}

	m := &Members{conn: c, cluster: list.Header.GetClusterId(), missed: map[uint64]bool{}, failed: map[uint64]memberError{}}
	m.voters = slices.DeleteFunc(list.Members, func(member *pb.Member) bool { return member.IsLearner })

	addresses := c.Etcd.Endpoints()
	if caller, _ := outgoing.CallerOf(ctx); caller.OnBehalf == "" {
		for _, member := range m.voters {
			addresses = slices.Concat(addresses, member.ClientURLs)
		}
	}

	dialed := map[string]bool{}
	for _, address := range addresses {
		host := address[strings.LastIndexByte(address, '/')+1:]
		if dialed[host] {
			continue
		}
		dialed[host] = true
		if to, err := c.Etcd.Dial(address); err == nil { // otherwise its member counts as unanswered
			m.all = append(m.all, to)
		}
	}
	m.addresses = m.all
	return m, nil
}

// Close closes the connections.
func (m *Members) Close() {
	for _, to := range m.all {
		_ = to.Close() // fails only if the connection is already closed
	}
}

// Unanswered returns the sorted names of the members that have left a request unanswered.
func (m *Members) Unanswered() (names []string) {
	for _, member := range m.voters {
		if _, failed := m.failed[member.ID]; m.missed[member.ID] && !failed {
			names = append(names, m.name(member.ID))
		}
	}
	slices.Sort(names)
	return names
}

// Failures returns an error message for each member that could not provide its record.
func (m *Members) Failures() (failures []string) {
	for _, e := range m.failed {
		failures = append(failures, m.named(e).Error())
	}
	slices.Sort(failures)
	return failures
}

// named fills in the name of the member that an error came from.
func (m *Members) named(e memberError) error {
	e.name = m.name(e.member)
	return e
}

// name returns the name of a member, or its ID if the name is not known.
func (m *Members) name(id uint64) string {
	for _, member := range m.voters {
		if member.ID == id && member.Name != "" {
			return member.Name
		}
	}
	return fmt.Sprintf("%x", id)
}

// Read returns a page from each member that answers in time, or an error if none does. Later calls query only
// the members that answered.
func (m *Members) Read(ctx context.Context, req history.Request) ([]history.Page, error) {
	ctx, cancel := m.conn.WithTimeout(ctx)
	defer cancel()

	began := time.Now()
	answers := wait.Each(ctx, m.addresses, func(ctx context.Context, to *grpc.ClientConn) (history.Page, error) {
		return m.ask(ctx, to, req)
	})

	m.addresses = nil
	pages := map[uint64]history.Page{}
	var failure error
	var stragglers *time.Timer
	for a := range answers {
		if stragglers == nil && (a.Err == nil || conn.Decided(a.Err)) {
			stragglers = time.AfterFunc(grace+time.Since(began), cancel)
			defer stragglers.Stop()
		}

		if e, ok := errors.AsType[memberError](a.Err); ok {
			m.failed[e.member] = e
		}
		if a.Err != nil {
			if failure == nil || rank(a.Err) > rank(failure) {
				failure = a.Err
			}
			continue
		}

		if _, twice := pages[a.Value.Member]; !twice {
			pages[a.Value.Member] = a.Value
			m.addresses = append(m.addresses, a.From)
		}
		if len(pages) >= len(m.voters) {
			break
		}
	}

	for _, member := range m.voters {
		if _, ok := pages[member.ID]; !ok {
			m.missed[member.ID] = true
		}
	}

	if len(pages) == 0 {
		return nil, m.explain(ctx, cmp.Or(failure, errNoMember))
	}
	return slices.Collect(maps.Values(pages)), nil
}

// explain returns the error for a request that no member has answered.
func (m *Members) explain(ctx context.Context, failure error) error {
	if status.Code(failure) == codes.Unimplemented {
		return fmt.Errorf("%s: %w: they are plain etcd, or run with --history-age off", op, ErrNotKept)
	}
	if e, ok := errors.AsType[memberError](failure); ok {
		return fmt.Errorf("%s: %w", op, m.named(e))
	}
	return m.conn.NoEffectError(ctx, op, clientv3.ContextError(ctx, failure))
}

var errNoMember = status.Error(codes.Unavailable, "no member of this cluster is at its address")

// rank orders errors by how informative they are, from an unresponsive address (lowest) to a refusal (highest).
func rank(err error) int {
	switch {
	case conn.Decided(err):
		return 3
	case errors.As(err, new(memberError)):
		return 2
	case status.Code(err) == codes.Unimplemented:
		return 1
	}
	return 0
}

func (m *Members) ask(ctx context.Context, to *grpc.ClientConn, req history.Request) (page history.Page, _ error) {
	if err := m.invoke(ctx, to, history.Method, req, &page); err != nil {
		return page, err
	}
	if page.Cluster != m.cluster { // an advertised address may mean something else on this host
		return page, errNoMember
	}
	return page, nil
}

// invoke calls a method of the history's service.
func (m *Members) invoke(ctx context.Context, to *grpc.ClientConn, method string, req, answer any) error {
	ctx = m.conn.Outgoing(ctx)
	text, _ := json.Marshal(req) // cannot fail: its times have been checked
	var reply wrapperspb.BytesValue
	err := to.Invoke(ctx, "/"+history.Service+"/"+method, wrapperspb.Bytes(text), &reply, grpc.MaxCallRecvMsgSize(maxPageBytes))
	if failure := status.Convert(err); failure.Code() == codes.Aborted && len(failure.Details()) == 1 {
		if member, ok := failure.Details()[0].(*wrapperspb.UInt64Value); ok {
			return memberError{member: member.Value, reason: failure.Message()}
		}
	}
	if err != nil {
		return err
	}

	if err := json.Unmarshal(reply.Value, answer); err != nil {
		return fmt.Errorf("decode a member's answer: %w", err)
	}
	return nil
}
