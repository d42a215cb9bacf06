package conn

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/test/require"
)

// Besides a version, an endpoint of a fakeEtcd can have one of these.
const (
	statusDenied = "denied"
	statusHangs  = "hangs"
)

const fakeRoundTrip = 10 * time.Millisecond

// fakeEtcd is a plain etcd that answers each request after fakeRoundTrip.
type fakeEtcd struct {
	mu               sync.Mutex
	versions         []string // by endpoint
	statuses, leases int      // the requests for its status, and the leases that exist
}

// dialEtcd returns a connection to an etcd with an endpoint for each version. It must run in a synctest bubble.
func dialEtcd(t *testing.T, versions ...string) (*Conn, *fakeEtcd) {
	etcd := &fakeEtcd{versions: versions}
	c := require.Must(Dial(Config{
		Endpoints:   []string{"a:1", "b:1", "c:1"}[:len(versions)],
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(etcd.intercept)},
		Timeout:     time.Minute,
	}))(t)
	t.Cleanup(c.Close)
	return c, etcd
}

func (e *fakeEtcd) intercept(ctx context.Context, _ string, _, reply any, _ *grpc.ClientConn,
	_ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	var version string
	e.mu.Lock()
	switch reply := reply.(type) {
	case *pb.StatusResponse:
		endpoint, _ := ctx.Value(endpointKey{}).(int)
		version = e.versions[endpoint]
		reply.Header, reply.Version = &pb.ResponseHeader{ClusterId: 1}, version
		e.statuses++
	case *pb.LeaseGrantResponse:
		e.leases++
	case *pb.LeaseRevokeResponse:
		e.leases--
	}
	e.mu.Unlock()

	switch version {
	case statusDenied:
		return rpctypes.ErrGRPCPermissionDenied
	case statusHangs:
		return require.ErrOf(hangs(ctx))
	}
	return require.ErrOf(slow(fakeRoundTrip)(ctx))
}

func (e *fakeEtcd) setVersion(version string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range e.versions {
		e.versions[i] = version
	}
}

func (e *fakeEtcd) counts() (statuses, leases int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.statuses, e.leases
}

// grantLease requests a lease as a session does.
func grantLease(t *testing.T, c *Conn) error {
	return require.ErrOf(Call(t.Context(), c, "open a session", func(ctx context.Context) (*pb.LeaseGrantResponse, error) {
		return c.GrantLease(ctx, 15)
	}))
}

func TestOldEtcdIsRefused(t *testing.T) {
	for versions, refused := range map[string]string{
		"3.5.13":               "3.5.13",
		"3.5.9":                "3.5.9",
		"3.5.0-beta.4":         "3.5.0-beta.4",
		"3.4.23":               "3.4.23",
		"3.5.14 3.5.13 3.5.14": "3.5.13",
		"hangs denied 3.5.13":  "3.5.13",

		"3.5.14":               "",
		"3.5.14-vendor.1":      "",
		"3.6.0":                "",
		"3.10.0":               "",
		"4.0.0":                "",
		"0.7.0":                "",
		"3.5":                  "",
		"unknown":              "",
		"denied":               "",
		"hangs":                "",
		"denied denied denied": "",
		"3.5.14 hangs 3.6.1":   "",
	} {
		synctest.Test(t, func(t *testing.T) {
			c, etcd := dialEtcd(t, strings.Fields(versions)...)
			c.SetHedging(false)
			err := grantLease(t, c)
			_, leases := etcd.counts()

			if refused == "" && (err != nil || leases != 1) {
				t.Errorf("%s: got %v and %d leases, want one lease", versions, err, leases)
			}
			if refused != "" && (!errors.Is(err, ErrOldEtcd) || !strings.Contains(err.Error(), refused) || leases != 0) {
				t.Errorf("%s: got %v and %d leases, want a refusal of %s and no lease", versions, err, leases, refused)
			}
		})
	}
}

// A client with several endpoints waits for its first survey in any case.
func TestVersionCheckTakesNoRoundTrip(t *testing.T) {
	for versions, roundTrips := range map[string]time.Duration{"3.6.0": 1, "3.6.0 3.6.0 3.6.0": 2} {
		synctest.Test(t, func(t *testing.T) {
			c, etcd := dialEtcd(t, strings.Fields(versions)...)
			began := time.Now()
			require.NoError(t, grantLease(t, c))
			if got, want := time.Since(began), roundTrips*fakeRoundTrip; got != want {
				t.Errorf("%s: the first lease took %v, want %v", versions, got, want)
			}

			require.NoError(t, grantLease(t, c))
			if got, _ := etcd.counts(); got != len(etcd.versions) {
				t.Errorf("%s: got %d requests for the status, want one for each endpoint", versions, got)
			}
		})
	}
}

func TestOnlyANewClientRefusesAnOldEtcd(t *testing.T) {
	for _, versions := range []string{"3.5.13", "3.5.13 3.5.13"} {
		synctest.Test(t, func(t *testing.T) {
			c, etcd := dialEtcd(t, strings.Fields(versions)...)
			for _, step := range []struct {
				what, version string
				want          error
			}{
				{"at first", "3.5.13", ErrOldEtcd},
				{"at the next attempt", "3.5.13", ErrOldEtcd},
				{"after an upgrade", "3.5.14", nil},
				{"after a downgrade", "3.5.13", nil},
			} {
				etcd.setVersion(step.version)
				time.Sleep(surveyEveryIfComplete)
				require.NoError(t, c.CheckClusterID(t.Context())) // starts a survey
				synctest.Wait()
				time.Sleep(2 * fakeRoundTrip)

				if err := grantLease(t, c); !errors.Is(err, step.want) {
					t.Errorf("%s, %s: got %v, want %v", versions, step.what, err, step.want)
				}
			}
		})
	}
}
