package console

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func putClaim(t *testing.T, etcd *clientv3.Client, queue, owner string, ago time.Duration) {
	t.Helper()
	text := keys.ClaimValue{Owner: owner, Mode: keys.Exclusive, Since: time.Now().Add(-ago)}.Encode()
	lease, err := etcd.Grant(t.Context(), 60)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := etcd.Put(t.Context(), keys.ClaimIn(queue, int64(lease.ID), len(queue)), text, clientv3.WithLease(lease.ID)); err != nil {
		t.Fatal(err)
	}
}

// await requests a page until it contains a text, and returns it.
func await(t *testing.T, s *Console, path, want string) string {
	t.Helper()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); ; <-tick.C {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", Path+path, nil))
		if strings.Contains(w.Body.String(), want) {
			return w.Body.String()
		}
		if time.Now().After(end) {
			t.Fatalf("after a minute, %s does not say %q: %s", path, want, w.Body)
		}
	}
}

// A lock's page shows the latest holders, the full history on request, and the queue's
// past length.
func TestPastOfALock(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	s, err := New(Config{Client: client.Config{Endpoints: cluster.Endpoints()}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 9 {
		l, err := s.client.Lock(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Unlock(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for _, owner := range []string{"ann", "ben", "eve"} {
		putClaim(t, cluster.Client(t), s.space.Queue("a"), owner, 0)
	}
	page := await(t, s, "/lock?name=a", "At most 3 at a time, holders included. Seen by this gateway since ")
	if n := strings.Count(page, "Released "); n != 6 || !strings.Contains(page, "Show 3 more") {
		t.Errorf("the page has %d past holders, want 6 and a link to 3 more: %s", n, page)
	}
	if n := strings.Count(await(t, s, "/lock?name=a&all=1", "Show fewer"), "Released "); n != 9 {
		t.Errorf("the full page has %d past holders, want 9", n)
	}
}

// Every member reports the alarms of all. The page names the members, once for each alarm.
func TestAlarm(t *testing.T) {
	cluster := clustertest.Start(t, 3)
	etcd := cluster.Client(t)
	list, err := etcd.MemberList(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range list.Members[:2] {
		raise := &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_ACTIVATE, MemberID: m.ID, Alarm: etcdserverpb.AlarmType_CORRUPT}
		if _, err := etcdserverpb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(t.Context(), raise); err != nil {
			t.Fatal(err)
		}
	}
	s, err := New(Config{Client: client.Config{Endpoints: cluster.Endpoints()[:1]}, AsMember: func(ctx context.Context) context.Context { return ctx }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	page := await(t, s, "/cluster", "As seen by m0 since ")
	if n := strings.Count(page, `class="ask todo"`); n != 1 || !strings.Contains(page, "differs from the other members’") {
		t.Errorf("the page has %d problems, want one: %s", n, page)
	}
	for _, m := range list.Members[:2] {
		if !strings.Contains(strings.SplitN(page, "differs from", 2)[0], m.Name) {
			t.Errorf("the page does not name %s: %s", m.Name, page)
		}
	}
}

// If a lock was granted before the history begins, its age comes from its claim. Its
// page stays within the limit on history reads.
func TestLongHold(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	s, err := New(Config{Client: client.Config{Endpoints: cluster.Endpoints()}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	queue := s.space.Queue("a")
	putClaim(t, etcd, queue, "ann", 3*time.Hour)
	var revision int64
	for range 20 {
		resp, err := etcd.Put(t.Context(), "other", "")
		if err != nil {
			t.Fatal(err)
		}
		revision = resp.Header.Revision
	}
	past := &story{client: s.client, name: "a", prefix: queue, reach: 5}
	if err := past.read(t.Context(), lock{}); err != nil || past.from != revision-5 || len(past.turns) != 1 {
		t.Errorf("the story begins at %d with %d claims, %v; want %d with 1", past.from, len(past.turns), err, revision-5)
	}
	if _, err := etcd.Compact(t.Context(), revision); err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	r := httptest.NewRequestWithContext(ctx, "GET", "/console/lock?name=a", nil)
	r.Header.Set("Accept", "text/event-stream")
	s.ServeHTTP(w, r) // nothing is written meanwhile
	if n := strings.Count(w.Body.String(), "has held it for 3 h"); n < 3 || ctx.Err() == nil {
		t.Errorf("the stream had %d pages, and ended: %v; the page says: %s", n, ctx.Err() == nil, w.Body)
	}
}
