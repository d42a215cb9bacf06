package monitor

import (
	"math"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fencelock/fencelock/cluster/internal/disk"
)

// DiskFree returns the metric of the free space on the volume of a data directory. It needs neither etcd nor a quorum.
func DiskFree(dir string) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "fencelock_disk_free_bytes",
		Help: "Free space on the volume of the member's data directory, or NaN if the system does not report it.",
	}, func() float64 {
		if free, known := disk.Free(dir); known {
			return float64(free)
		}
		return math.NaN()
	})
}
