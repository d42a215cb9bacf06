package cluster_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/certs"
)

// A member reports when its certificates expire, and notices when they are replaced.
func TestCertificateExpiry(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	create := func(days int, renew bool) (member, ca float64) {
		t.Helper()
		made, err := certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Days: days, Renew: renew})
		if err != nil {
			t.Fatal(err)
		}
		return float64(made[1].Expires.Unix()), float64(made[0].Expires.Unix())
	}
	member, ca := create(20, false)
	core, seen := observer.New(zap.WarnLevel)
	m := monitored(t, 1, func(cfg *cluster.Config) {
		path := func(name string) string { return filepath.Join(dir, name) }
		cfg.ClientTLS = cluster.TLS{CertFile: path("127.0.0.1.pem"), KeyFile: path("127.0.0.1.key"), CAFile: path("ca.pem")}
		cfg.PeerTLS, cfg.Logger = peerFiles(path), zap.New(core)
	}).Members[0]
	if n := seen.FilterMessageSnippet("certificate expires soon").Len(); n != 2 {
		t.Errorf("%d warnings of certificates that expire in 20 days, want 2, one for each use", n)
	}
	check := func(member float64) {
		t.Helper()
		for use, want := range map[string]float64{"client": member, "client_ca": ca, "peer": member, "peer_ca": ca} {
			file := "127.0.0.1.pem"
			if use == "client_ca" || use == "peer_ca" {
				file = "ca.pem"
			}
			name := fmt.Sprintf("fencelock_certificate_expiry_timestamp_seconds{file=%q,use=%q}", filepath.Join(dir, file), use)
			if got := metric(t, m, name); got != want {
				t.Errorf("%s: got %v, want %v", use, time.Unix(int64(got), 0), time.Unix(int64(want), 0))
			}
		}
	}
	check(member)
	member, _ = create(200, true)
	check(member)
}
