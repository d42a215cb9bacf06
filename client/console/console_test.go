package console

import (
	"net/http/httptest"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/test/require"
)

func TestLoginAdvice(t *testing.T) {
	for err, want := range map[error]bool{rpctypes.ErrUserEmpty: true, errNoLock: false} {
		page := httptest.NewRecorder()
		new(Console).refuse(page, err)
		if got := strings.Contains(page.Body.String(), "only have certificates"); got != want {
			t.Errorf("%v: advice about certificates: got %v, want %v", err, got, want)
		}
	}
}

func TestCertificateOfMember(t *testing.T) {
	for up, want := range map[bool]string{true: "none", false: "unknown"} {
		if got := (member{Up: up}).Certificate(); got != want {
			t.Errorf("up %v: got %q, want %q", up, got, want)
		}
	}
}

func TestFullStoreIsOnEveryPage(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	_, err := cluster.Client(t).Put(t.Context(), "fencelock/lock/held/@/1", "")
	require.NoError(t, err)
	cluster.SetFull(t, true)
	s, err := New(Config{Client: client.Config{Endpoints: cluster.Endpoints()}})
	require.NoError(t, err)
	defer s.Close()
	for _, path := range []string{"", "/lock?name=held", "/lock?name=free", "/cluster"} {
		page := await(t, s, path, "The store is full: no lock can be taken")
		if !strings.Contains(page, "fencelock alarm clear") {
			t.Errorf("%q does not say what to do: %s", path, page)
		}
		for _, wrong := range []string{" fine.", "nearly full", "acquired immediately"} {
			if strings.Contains(page, wrong) {
				t.Errorf("%q says %q", path, wrong)
			}
		}
	}
}
