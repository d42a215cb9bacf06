package conn

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/fencelock/fencelock/internal/test/require"
)

// dialClusters returns a connection, and a function that sets the clusters to which its two endpoints lead. An endpoint
// with the cluster 0 hangs, and the others answer after a millisecond. It must run in a synctest bubble.
func dialClusters(t *testing.T) (c *Conn, leadTo func(first, second uint64)) {
	var ids atomic.Pointer[[2]uint64]
	c = dialFake(t, func(ctx context.Context, reply any) error {
		id := ids.Load()[ctx.Value(endpointKey{}).(int)]
		if id == 0 {
			return require.ErrOf(hangs(ctx))
		}
		reply.(*pb.StatusResponse).Header = &pb.ResponseHeader{ClusterId: id}
		return require.ErrOf(slow(time.Millisecond)(ctx))
	})
	return c, func(first, second uint64) { ids.Store(&[2]uint64{first, second}) }
}

// Each survey expires, and is independent of the earlier ones. Only a refusal is permanent.
func TestSurveysAreRepeated(t *testing.T) {
	for name, last := range map[string]struct {
		second   uint64
		interval time.Duration
	}{
		"complete":   {2, surveyEveryIfComplete},
		"incomplete": {0, surveyEvery},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, leadTo := dialClusters(t)
			for _, step := range []struct {
				what          string
				first, second uint64
				lasts         time.Duration
				want          error
			}{
				{"one cluster", 1, 1, surveyEveryIfComplete, nil},
				{"a restored cluster", 2, 2, surveyEveryIfComplete, nil},
				{"the last good survey", 2, last.second, last.interval, nil},
				{"two clusters", 2, 3, 2 * time.Second, ErrTwoClusters},
				{"one cluster again", 2, 2, 2 * surveyEveryIfComplete, ErrTwoClusters},
			} {
				leadTo(step.first, step.second)
				var got error
				for range step.lasts / time.Second {
					got = c.CheckClusterID(t.Context())
					time.Sleep(time.Second)
				}

				if !errors.Is(got, step.want) {
					t.Errorf("%s: after %s: got %v, want %v", name, step.what, got, step.want)
				}
			}
		})
	}
}

// A survey that has reached no member proves nothing, so the next request waits for another.
func TestUnansweredSurveyDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leadTo := dialClusters(t)
		leadTo(0, 0)
		for range 2 {
			require.NoError(t, c.CheckClusterID(t.Context()))
		}

		leadTo(1, 2)
		if err := c.CheckClusterID(t.Context()); !errors.Is(err, ErrTwoClusters) {
			t.Errorf("got %v, want %v", err, ErrTwoClusters)
		}
	})
}

// Requests do not wait for one survey after another if the members need longer than surveyTimeout.
func TestFirstSurveyOutlastsSlowMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := dialFake(t, func(ctx context.Context, reply any) error {
			reply.(*pb.StatusResponse).Header = &pb.ResponseHeader{ClusterId: 1}
			return require.ErrOf(slow(3 * surveyTimeout)(ctx))
		})

		for _, want := range []time.Duration{surveyTimeout, 2 * surveyTimeout, 3 * surveyTimeout, 0} {
			began := time.Now()
			require.NoError(t, c.CheckClusterID(t.Context()))
			if got := time.Since(began); got != want {
				t.Errorf("got a wait of %v, want %v", got, want)
			}
			synctest.Wait()
		}
	})
}

func TestEveryNewClusterIsReported(t *testing.T) {
	var got [][2]uint64
	c := &Conn{config: Config{OnNewCluster: func(old, id uint64) { got = append(got, [2]uint64{old, id}) }}}
	for _, id := range []uint64{1, 1, 2, 2, 3, 3} {
		c.NoteCluster(id)
	}

	if want := [][2]uint64{{1, 2}, {2, 3}}; !slices.Equal(got, want) {
		t.Errorf("got the reports %v, want %v", got, want)
	}
}
