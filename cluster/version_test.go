package cluster_test

import (
	"fmt"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/version"
)

func TestMemberReportsItsVersion(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.InfoLevel)
	c := startMonitored(t, 1, func(cfg *cluster.Config) { cfg.Logger = zap.New(core) })
	want := version.String()

	if logs.FilterField(zap.String("version", want)).Len() != 1 {
		t.Errorf("got the log %v, want one line with version %s", logs.All(), want)
	}

	metrics := scrape(t, c.Members[0])
	if line := fmt.Sprintf(`fencelock_build_info{etcd_version="3.7.5",version=%q} 1`, want); !strings.Contains(metrics, line) {
		t.Errorf("the metrics lack the line %s", line)
	}

	status, err := admin.New(admin.Config{Etcd: c.Client(t)}).Status(t.Context())
	require.NoError(t, err)
	if got := status.Members[0].Version; got != want {
		t.Errorf("got version %q in the status, want %q", got, want)
	}
}
