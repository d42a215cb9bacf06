package console

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestLoginAdvice(t *testing.T) {
	for err, want := range map[error]bool{rpctypes.ErrUserEmpty: true, errNoLock: false} {
		page := httptest.NewRecorder()
		writeError(page, err)
		if got := strings.Contains(page.Body.String(), "only have certificates"); got != want {
			t.Errorf("%v: advice about certificates: got %v, want %v", err, got, want)
		}
	}
}

type acceptedLogin struct{}

func (acceptedLogin) Repeat() error { return nil }

// On a slow cluster, a short login can expire twice while a page is read. The browser must keep the password.
func TestLoginThatExpiresTwice(t *testing.T) {
	t.Parallel()
	s := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints()})
	expired := s.handle(func(*viewer, *snapshot, *frame) error { return rpctypes.ErrInvalidAuthToken })

	w := httptest.NewRecorder()
	expired(w, httptest.NewRequestWithContext(context.WithValue(t.Context(), auth.LoginKey{}, acceptedLogin{}), "GET", Path, nil))
	if w.Code != http.StatusServiceUnavailable {
		t.Errorf("got %d, want 503: %s", w.Code, w.Body)
	}
}

func TestUnknownOutcomeIsNoRefusal(t *testing.T) {
	for _, refusal := range []error{rpctypes.ErrPermissionDenied, rpctypes.ErrInvalidAuthToken, rpctypes.ErrNoSpace} {
		if got := failureOf(errors.Join(refusal, client.ErrUncertain)); got != failedUncertain {
			t.Errorf("an unknown outcome with %q: got %q, want %q", refusal, got, failedUncertain)
		}
	}
}

func TestCertificateOfMember(t *testing.T) {
	for address, want := range map[string]string{"http://a:2379": "none", "https://a:2379": "unknown"} {
		m := member{Up: true}
		m.Clients = []string{address}
		if got := m.Certificate(); got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
	}
}

func TestFullStoreIsOnEveryPage(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	_, err := cluster.Client(t).Put(t.Context(), "fencelock/lock/held/@/1", "")
	require.NoError(t, err)
	cluster.SetFull(t, true)
	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	for _, path := range []string{"", "/lock?name=held", "/lock?name=free", "/cluster"} {
		page := awaitPage(t, s, path, "The store is full: no lock can be acquired")
		if !strings.Contains(page, "fencelock alarm clear") {
			t.Errorf("%q does not say what to do: %s", path, page)
		}
		for _, wrong := range []string{"No other process is waiting", "nearly full"} {
			if strings.Contains(page, wrong) {
				t.Errorf("%q says %q", path, wrong)
			}
		}
	}
}

// Every member reports the alarms of the whole cluster. The page shows each kind of alarm once, and names the affected members.
func TestAlarm(t *testing.T) {
	cluster := clustertest.Start(t, 3)
	etcd := cluster.Client(t)
	list, err := etcd.MemberList(t.Context())
	require.NoError(t, err)

	for _, m := range list.Members[:2] {
		raise := &etcdserverpb.AlarmRequest{
			Action:   etcdserverpb.AlarmRequest_ACTIVATE,
			MemberID: m.ID,
			Alarm:    etcdserverpb.AlarmType_CORRUPT,
		}
		if _, err := etcdserverpb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(t.Context(), raise); err != nil {
			t.Fatal(err)
		}
	}

	s := newConsole(t, client.Config{Endpoints: cluster.Endpoints()[:1]})
	page := awaitPage(t, s, "/cluster", "Follower")
	if n := strings.Count(page, `class="ask todo"`); n != 1 || !strings.Contains(page, "differs from the other members’") {
		t.Errorf("the page has %d problems, want one: %s", n, page)
	}

	for _, m := range list.Members[:2] {
		if !strings.Contains(strings.SplitN(page, "differs from", 2)[0], m.Name) {
			t.Errorf("the page does not name %s: %s", m.Name, page)
		}
	}
}
