// Package etcdmetrics keeps etcd's metrics true where a member does a job in etcd's place.
package etcdmetrics

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// Counter returns a counter that etcd has registered. The registry finds it by its name and help.
func Counter(name, help string) prometheus.Counter {
	counter := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](prometheus.Register(counter)); ok {
		return registered.ExistingCollector.(prometheus.Counter)
	}
	return counter
}
