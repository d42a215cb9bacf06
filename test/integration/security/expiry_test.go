//go:build long

package security

import (
	"crypto/tls"
	"errors"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

// dial returns a gRPC connection that always presents the same certificate, and accepts any server.
func dial(t *testing.T, endpoint string, pair tls.Certificate) *grpc.ClientConn {
	t.Helper()
	show := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	creds := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true, GetClientCertificate: show})
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(creds))
	must(t, "dial", err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func addUser(t *testing.T, conn *grpc.ClientConn, name string) error {
	t.Helper()
	return errOf(pb.NewAuthClient(conn).UserAdd(stepContext(t), &pb.AuthUserAddRequest{Name: name, Password: "secret"}))
}

// A connection is closed as soon as any certificate in its chain expires, whether or not the cluster has users.
func TestConnectionsEndWithTheirCertificates(t *testing.T) {
	for name, users := range map[string]bool{"with users": true, "without users": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCertDir(t, "root")
			f.sign(t, "", "root-ca", "a CA that may have intermediates")
			replaceFile(t, f.path("ca.pem"), require.File(t, f.path("ca.pem"))+require.File(t, f.path("root-ca.pem")))
			c := startWithTLS(t, 1, f)
			if users {
				enableAuth(t, newClient(t, c, client.Config{TLSFiles: f.client("root")}).Etcd(), "clerk", false)
			}

			expiry := time.Now().Add(8 * time.Second).Truncate(time.Second)
			f.signUntil(t, "root-ca", "brief", "root", expiry)
			f.signUntil(t, "root-ca", "brief-ca", "intermediate", expiry)
			f.sign(t, "brief-ca", "lasting", "root")

			forgetful := newClient(t, c, client.Config{TLSFiles: f.client("brief"), RequestTimeout: 4 * time.Second})
			must(t, "lock", lockAndUnlock(t, forgetful, "a"))

			watches := map[*grpc.ClientConn]pb.Watch_WatchClient{}
			for _, file := range []string{"brief", "lasting"} {
				conn := dial(t, c.Endpoint(0), f.pair(t, file))
				watch, err := pb.NewWatchClient(conn).Watch(stepContext(t))
				must(t, "open a stream", err)
				create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
				must(t, "watch", watch.Send(&pb.WatchRequest{RequestUnion: create}))
				must(t, "await the watch", errOf(watch.Recv()))
				watches[conn] = watch
			}

			for conn, watch := range watches {
				if _, err := watch.Recv(); status.Code(err) != codes.Unavailable || time.Until(expiry) > 100*time.Millisecond {
					t.Errorf("the watch ended %v after the expiry with %v, want it closed then", time.Since(expiry), err)
				}
				require.Eventually(t, testTimeout, time.Millisecond, "the wall clock agrees", func() bool {
					return time.Now().After(expiry)
				})
				if err := addUser(t, conn, "late"); status.Code(err) != codes.Unavailable {
					t.Errorf("add a user with an expired certificate: got %v, want no connection", err)
				}
			}

			require.Eventually(t, testTimeout, time.Millisecond, "the error says to renew the certificate", func() bool {
				_, err := forgetful.Inspect(stepContext(t), "a") // a reset can overtake the member's TLS alert
				return errors.Is(err, client.ErrUnavailable) && strings.Contains(err.Error(), "--renew")
			})
		})
	}
}
