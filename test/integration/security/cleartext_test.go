package security

import (
	"context"
	"errors"
	"net"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/secure/cleartext"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// farMember stands for another host. It is not a valid name, so no DNS server is asked.
const farMember = "member..invalid:2379"

func TestLoginToAnotherHostNeedsTLSOrHTTP(t *testing.T) {
	t.Parallel()
	c := startWithLogins(t, 1, 0)
	far := func(endpoint string, cfg client.Config) client.Config {
		cfg.Endpoints = []string{endpoint}
		cfg.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", c.Endpoint(0))
		})}
		return cfg
	}

	for what, cfg := range map[string]client.Config{"password": asClerk(), "JWT": {JWTFile: "token"}} {
		if _, err := client.New(far(farMember, cfg)); !errors.Is(err, cleartext.ErrRefused) {
			t.Errorf("%s: got %v, want a refusal", what, err)
		}
	}
	must(t, "lock over http://", lockAndUnlock(t, locktest.NewClient(t, far("http://"+farMember, asClerk())), "orders/1"))
	locktest.NewClient(t, far(farMember, client.Config{})) // it has no login to protect
}

func TestJoinSendsNoPasswordUnencrypted(t *testing.T) {
	t.Parallel()
	cfg := cluster.Config{
		Name:         "new",
		DataDir:      t.TempDir(),
		ListenClient: []string{clustertest.FreeAddress(t)},
		ListenPeer:   []string{clustertest.FreeAddress(t)},
	}
	_, err := cluster.Join(stepContext(t), cfg, cluster.Via{Endpoints: []string{farMember}, Username: "root", Password: "root"})
	if !errors.Is(err, cleartext.ErrRefused) {
		t.Errorf("got %v, want a refusal", err)
	}
}

// The history and the status are read from the addresses that members advertise. This member accepts only TLS.
func TestLoginStaysOnTLSAtAdvertisedAddresses(t *testing.T) {
	t.Parallel()
	files := newCertDir(t, "root")
	members := startWithTLS(t, 1, files)
	enableAuth(t, newClient(t, members, client.Config{TLSFiles: files.client("root")}).Etcd(), "clerk", true)

	root := files.client("root")
	cfg := asClerk()
	cfg.TLS = require.Must(transport.TLSInfo{TrustedCAFile: root.CACert, CertFile: root.Cert, KeyFile: root.Key}.ClientConfig())(t)
	conn := require.Must(newClient(t, members, cfg).Etcd().Dial("http://" + members.Endpoint(0)))(t)
	defer conn.Close()

	must(t, "ask for the status", errOf(pb.NewMaintenanceClient(conn).Status(stepContext(t), &pb.StatusRequest{})))
}
