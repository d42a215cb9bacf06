//go:build long

package cluster_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Both alarms show in the metrics, but a full store leaves the member ready, or no rollout could raise its quota.
func TestReadyzAlarms(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	m, etcd := c.Members[0], c.Client(t)
	awaitMetric(t, m, `fencelock_alarm{type="NOSPACE"}`, 0)

	for alarm, want := range map[pb.AlarmType]struct {
		status int
		text   string
		ready  float64
	}{
		pb.AlarmType_NOSPACE: {http.StatusOK, "ready", 1},
		pb.AlarmType_CORRUPT: {http.StatusServiceUnavailable, "data differ", 0},
	} {
		raise := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: m.ID(), Alarm: alarm}
		if _, err := pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(t.Context(), raise); err != nil {
			t.Fatal(err)
		}
		awaitMetric(t, m, fmt.Sprintf("fencelock_alarm{type=%q}", alarm.String()), 1)
		wantMonitor(t, m, "/readyz", want.status, want.text)
		awaitMetric(t, m, "fencelock_ready", want.ready)

		if _, err := etcd.AlarmDisarm(t.Context(), &clientv3.AlarmMember{MemberID: m.ID(), Alarm: alarm}); err != nil {
			t.Fatal(err)
		}
		wantMonitor(t, m, "/readyz", http.StatusOK, "ready")
	}
}

// Each member's stats have the locks, waiters, permits, fences and leases in its own
// data.
func TestStats(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 3, nil)
	etcd := c.Client(t)
	lease, err := etcd.Grant(t.Context(), 3600)
	if err != nil {
		t.Fatal(err)
	}

	old := time.Now().Add(-time.Hour).Format(time.RFC3339)
	for _, kv := range [][2]string{
		{"lock/a/@/1-1", `{"mode":"exclusive","since":"` + old + `"}`}, {"lock/a/@/2-1", `{"mode":"shared"}`},
		{"lock/a/b/@/1-2", `{"mode":"shared"}`}, {"lock/a/b/@/1-3", `{"mode":"shared"}`}, {"lock/a/b/@/2-2", ""}, {"lock/a-b/@/1-4", ""},
		{"semaphore/s/@/1-1", ""}, {"semaphore/s/@/1-2", ""}, {"semaphore/s/@/1-3", ""}, {"semaphore/s/@limit", "2"},
		{"semaphore/s/t/@/1-1", ""}, {"semaphore/s/t/@limit", "2"},
		{"fence/a", "0000000000000001"}, {"fence/b", "0000000000000001"}, {"kv/a/@/x", "1"},
	} {
		if _, err := etcd.Put(t.Context(), "fencelock/"+kv[0], kv[1], clientv3.WithLease(lease.ID)); err != nil {
			t.Fatal(err)
		}
	}

	wanted := map[string]float64{"locks_held": 3, "waiters": 3, "permits_held": 3, "sessions": 1, "fences": 2, "ready": 1}
	for _, m := range c.Members {
		for name, want := range wanted {
			awaitMetric(t, m, "fencelock_"+name, want) // a follower can be behind when it counts
		}
		if got := metric(t, m, "fencelock_oldest_claim_age_seconds"); got < 3600 || got > 3700 {
			t.Errorf("oldest claim: got %v s, want an hour", got)
		}
		if got := metric(t, m, "fencelock_revision"); got < 15 {
			t.Errorf("revision: got %v, want at least 15", got)
		}
		metric(t, m, "etcd_server_has_leader")
	}

	if _, err := etcd.Delete(t.Context(), "fencelock/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	awaitMetric(t, c.Members[0], "fencelock_locks_held", 0)
	awaitMetric(t, c.Members[0], "fencelock_oldest_claim_age_seconds", 0)
}
