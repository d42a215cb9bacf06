package serve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/wait"
)

// refuseOpenGateway returns an error if other hosts could use a gateway at address without TLS, or without logging in.
// Such a gateway would open a cluster that is protected only by listening on loopback, or by demanding the gateway's
// certificate. Only the cluster knows whether it has users, so a gateway beyond loopback waits until it answers.
func refuseOpenGateway(ctx context.Context, address string, hasTLS bool, settings client.Config, log *zap.Logger) error {
	listen, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return fmt.Errorf("gateway: --listen-http: %w", err)
	}
	if listen.IP.IsLoopback() {
		return nil
	}
	if !hasTLS {
		return openGatewayError(address, "it has no TLS; pass --client-cert and --client-key")
	}

	needed, err := needsLogin(ctx, settings, log)
	if err != nil {
		return fmt.Errorf("gateway: %w", err)
	}
	if !needed {
		return openGatewayError(address, `the cluster has no users, so every caller would have full access; see "fencelock auth"`)
	}
	return nil
}

// openGatewayError names the variable too, which is how a container gets its settings.
func openGatewayError(address, reason string) error {
	return &app.UsageError{Err: fmt.Errorf("gateway: %s would be open to the network: %s; "+
		"to start it anyway, pass --insecure or set FENCELOCK_SERVER_INSECURE=true", address, reason)}
}

// needsLogin reports whether the cluster refuses a caller who has not logged in. It asks until it gets an answer, or ctx ends.
func needsLogin(ctx context.Context, settings client.Config, log *zap.Logger) (bool, error) {
	c, err := auth.NewClient(settings)
	if err != nil {
		return false, err
	}
	defer c.Close()

	// Any key will do. A serializable read needs no quorum.
	read := conn.Txn{Then: []clientv3.Op{clientv3.OpGet("any", clientv3.WithCountOnly(), clientv3.WithSerializable())}}
	backoff := wait.Backoff{Max: 5 * time.Second}
	for {
		_, err := core.Of(c).Conn.Read(ctx, "ask whether the cluster has users", read)
		if auth.Refused(err) {
			return true, nil
		}
		if !errors.Is(err, client.ErrUnavailable) {
			return false, err
		}

		log.Warn("waiting for the cluster", zap.Error(err))
		if !backoff.Sleep(ctx) {
			return false, ctx.Err()
		}
	}
}
