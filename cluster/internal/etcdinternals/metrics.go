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

// FailedProposals returns etcd's count of the entries that were dropped, or whose results did not come in time.
func FailedProposals() prometheus.Counter {
	return counter("etcd_server_proposals_failed_total", "The total number of failed proposals seen.")
}

// PendingProposals returns etcd's gauge of the entries that it has proposed, and is waiting for.
func PendingProposals() prometheus.Gauge {
	return registered(prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "etcd_server_proposals_pending",
		Help: "The current number of pending proposals to commit.",
	}))
}

func counter(name, help string) prometheus.Counter {
	return registered(prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help}))
}

// registered returns the metric that etcd has registered with the same name and help as ours.
func registered[T prometheus.Collector](ours T) T {
	if found, ok := errors.AsType[prometheus.AlreadyRegisteredError](prometheus.Register(ours)); ok {
		return found.ExistingCollector.(T)
	}
	return ours
}
