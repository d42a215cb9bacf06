package cluster

import (
	"context"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/api/v3/version"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/internal/version"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// logVersion logs the member's version. This also caches the version, before an upgrade can replace the binary on disk.
func logVersion(log *zap.Logger) {
	log.Info("starting fencelock", zap.String("version", version.String()), zap.String("etcd_version", etcd.Version))
}

// reportSelf is an interceptor that adds the headers [keys.MemberVersion], [keys.MemberTiming] and [keys.MemberDiskFree]
// to some responses.
func (m *Member) reportSelf(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	resp, err := next(ctx, req)
	if err != nil {
		return resp, err
	}

	switch req.(type) {
	case *pb.StatusRequest, *pb.LeaseGrantRequest:
		header := metadata.Pairs(keys.MemberVersion, version.String(), keys.MemberTiming, m.cfg.timing())
		if _, status := req.(*pb.StatusRequest); status {
			if free, known := disk.Free(m.dir.Path()); known {
				header.Set(keys.MemberDiskFree, strconv.FormatInt(free, 10))
			}
		}
		_ = grpc.SetHeader(ctx, header) // fails only if the caller has left
	}
	return resp, nil
}

// buildInfo returns the metric whose labels are the member's versions.
func buildInfo() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name:        "fencelock_build_info",
		Help:        "Always 1. The labels are the versions of fencelock and of its embedded etcd.",
		ConstLabels: prometheus.Labels{"version": version.String(), "etcd_version": etcd.Version},
	}, func() float64 { return 1 })
}
