package etcdinternals

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// ExpiredLeases returns etcd's count of the leases that were revoked because they had expired.
func ExpiredLeases() prometheus.Counter {
	return counter("etcd_debugging_server_lease_expired_total", "The total number of expired leases.")
}

// SentBytes returns etcd's count of the bytes in messages to clients.
func SentBytes() prometheus.Counter {
	return counter("etcd_network_client_grpc_sent_bytes_total", "The total number of bytes sent to grpc clients.")
}

// ReceivedBytes returns etcd's count of the bytes in messages from clients.
func ReceivedBytes() prometheus.Counter {
	return counter("etcd_network_client_grpc_received_bytes_total", "The total number of bytes received from grpc clients.")
}

// counter returns a counter that etcd has registered. The registry finds it by its name and help.
func counter(name, help string) prometheus.Counter {
	ours := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](prometheus.Register(ours)); ok {
		return registered.ExistingCollector.(prometheus.Counter)
	}
	return ours
}
