package admin

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

// states returns a member's state for each spec: a name, followed by any of the words "down", "learner" and "leader".
func states(spec ...string) []State {
	var list []State
	for i, s := range spec {
		name, how, _ := strings.Cut(s, " ")
		state := State{Member: Member{ID: uint64(i + 1), Name: name, Peers: []string{"http://" + name + ":2380"}}}
		state.Reachable = !strings.Contains(how, "down")
		state.Learner = strings.Contains(how, "learner")
		state.Leader = strings.Contains(how, "leader")
		state.Index = uint64(i)
		list = append(list, state)
	}
	return list
}

func TestCheckRemove(t *testing.T) {
	for _, test := range []struct {
		states []State
		id     uint64
		says   string // empty: it is allowed
	}{
		{states("a", "b", "c"), 1, ""},
		{states("a", "b"), 2, ""},
		{states("a"), 1, "the last member"},
		{states("a", "b learner"), 1, "the last member"},
		{states("a", "b learner down"), 2, ""},
		{states("a", "b", "c down"), 3, ""},
		{states("a", "b", "c down"), 2, "2 would be left (a, c), 2 must answer, and 1 do (a)"},
		{states("a", "b down"), 1, "1 would be left (b), 1 must answer, and 0 do ()"},
		{states("a", "b", "c", "d down", "e down"), 1, "lose its quorum"},
		{states("a", "b", "c", "d down", "e down"), 4, ""},
	} {
		err := CheckRemove(test.states, test.id)
		if (test.says == "" && err != nil) ||
			(test.says != "" && (err == nil || !strings.Contains(err.Error(), test.says))) {
			t.Errorf("%v without %d: got %v, want %q", test.states, test.id, err, test.says)
		}
	}
}

func TestSuccessor(t *testing.T) {
	list := states("a leader", "b", "c", "d learner", "e down")
	if to, leads := successor(list, 1); !leads || to.Name != "c" {
		t.Errorf("from the leader: %v, %v; want c, which has come furthest", to.Name, leads)
	}

	if _, leads := successor(list, 2); leads {
		t.Error("a follower has no successor")
	}

	if _, leads := successor(states("a leader", "b learner"), 1); leads {
		t.Error("a learner cannot lead")
	}
}

func TestFind(t *testing.T) {
	list := List{Members: []Member{
		{ID: 0xabc, Name: "red", Peers: []string{"http://10.0.0.1:2380"}},
		{ID: 0xdef, Name: "abc", Peers: []string{"http://10.0.0.2:2380"}},
	}}

	for who, want := range map[string]uint64{
		"red":                  0xabc,
		"abc":                  0xdef,
		"def":                  0xdef,
		"0xabc":                0xabc,
		"10.0.0.2:2380":        0xdef,
		"http://10.0.0.1:2380": 0xabc,
		"0.0.1:2380":           0,
		"":                     0,
		"re":                   0,
	} {
		if got, ok := list.Find(who); got.ID != want || ok != (want != 0) {
			t.Errorf("find %q: %x, want %x", who, got.ID, want)
		}
	}
}

// A change may wait for minutes. An outage counts from the latest answer, and each reason is reported once.
func TestOutageCountsFromTheLatestAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outage := time.Now().Add(2 * outageTimeout)
		answer := func(_ context.Context, _ string, _, reply any,
			_ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			list, ok := reply.(*pb.MemberListResponse)
			if !ok || time.Now().After(outage) {
				return context.DeadlineExceeded
			}
			list.Header = &pb.ResponseHeader{}
			return nil
		}
		noNetwork := func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
		etcd, err := clientv3.New(clientv3.Config{
			Endpoints:   []string{"127.0.0.1:1"},
			DialOptions: []grpc.DialOption{grpc.WithUnaryInterceptor(answer), grpc.WithContextDialer(noNetwork)},
			Logger:      zap.NewNop(),
		})
		require.NoError(t, err)
		defer etcd.Close()

		var reasons []string
		c := New(Config{Etcd: etcd, OnWait: func(reason string) { reasons = append(reasons, reason) }})
		ctx, cancel := context.WithTimeout(t.Context(), 5*outageTimeout)
		defer cancel()
		_, err = c.apply(ctx, change{
			op:   "promote",
			done: func(List) (bool, error) { return false, nil },
			send: func(context.Context, clientv3.Cluster) (any, error) { return nil, rpctypes.ErrUnhealthy },
		})

		took := time.Since(outage).Round(time.Second)
		if !errors.Is(err, fencing.ErrUncertain) || took != outageTimeout {
			t.Errorf("got %v after an outage of %v, want ErrUncertain after %v", err, took, outageTimeout)
		}
		if len(reasons) != 2 {
			t.Errorf("got %d reports, want one of the refusal and one of the outage", len(reasons))
		}
	})
}
