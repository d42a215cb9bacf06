package monitor

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/secure/trust"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A certificate with 40 days left is reported from the tenth day on, daily, until it is
// replaced.
func TestExpiryIsLoggedDaily(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		create := func(renew bool) {
			t.Helper()
			if _, err := certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}, Days: 40, Renew: renew}); err != nil {
				t.Fatal(err)
			}
		}
		create(false)

		core, seen := observer.New(zap.WarnLevel)
		own := trust.Files{CertFile: dir + "/a.pem", KeyFile: dir + "/a.key"}
		reloader := require.Must(trust.NewClientReloader(own, trust.Files{}, zap.NewNop()))(t)
		files := []CertFile{{Use: "client", Path: dir + "/a.pem", InUse: reloader.Certificate}, {Use: "client_ca", Path: dir + "/ca.pem"}}
		e := NewExpiry(files, zap.New(core))
		ctx, cancel := context.WithCancel(t.Context())
		go e.Run(ctx)

		wantNew := func(after time.Duration, want int) {
			t.Helper()
			time.Sleep(after) // in the test's synthetic time
			synctest.Wait()
			got := seen.TakeAll()
			if len(got) != want {
				t.Errorf("%d warnings, want %d: %v", len(got), want, got)
			}
			for _, w := range got {
				if path := w.ContextMap()["file"]; path != dir+"/a.pem" {
					t.Errorf("a warning of %v, want one of the member's certificate", path)
				}
			}
		}

		const day = 24 * time.Hour
		wantNew(9*day+time.Hour, 0)
		wantNew(3*day, 3)
		wantNew(30*day, 30) // it has expired in the meantime
		if e.Err() == nil {
			t.Error("got no error for an expired certificate, want one")
		}

		create(true)
		if err := e.Err(); err != nil {
			t.Errorf("got %v for a renewed certificate, want no error", err)
		}
		wantNew(5*day, 0)

		cancel()
		synctest.Wait()
	})
}
