//go:build !linux

package node

import "go.etcd.io/etcd/client/pkg/v3/transport"

// dropDeadPeers does nothing, because only Linux has TCP_USER_TIMEOUT.
func dropDeadPeers(*transport.ListenerOptions) {}
