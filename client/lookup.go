package client

import (
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/envproxy"
	"github.com/fencelock/fencelock/internal/lookup"
)

// lookupWait is how long a dial waits for the name server before it uses a member's last known address.
const lookupWait = 200 * time.Millisecond

// withLastKnownAddresses lets a client reconnect to its endpoints while the name server fails.
//
// gRPC supports Unix sockets and HTTPS_PROXY only with its own dialer, so those keep it. Neither looks a member up here.
// TCP_USER_TIMEOUT still applies, because the connections are not wrapped.
func withLastKnownAddresses(endpoints []string) grpc.DialOption {
	isSocket := func(endpoint string) bool {
		return strings.HasPrefix(endpoint, "unix:") || strings.HasPrefix(endpoint, "unixs:")
	}
	if slices.ContainsFunc(endpoints, isSocket) || envproxy.Advice(endpoints, endpoints...) != "" {
		return grpc.EmptyDialOption{}
	}

	addresses := lookup.NewCache(context.Background(), lookupWait) // a late lookup ends by itself
	systemKeepAlive := net.KeepAliveConfig{Enable: true, Idle: -1, Interval: -1, Count: -1}
	dialer := &net.Dialer{KeepAliveConfig: systemKeepAlive} // as gRPC's own
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return addresses.Dial(ctx, dialer, address)
	})
}
