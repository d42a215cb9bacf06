package clustertest

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// SetFull raises or clears the alarm NOSPACE, which has the same effect as a full store.
func (c *Cluster) SetFull(t testing.TB, full bool) {
	t.Helper()
	request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: c.Members[0].ID(), Alarm: pb.AlarmType_NOSPACE}
	if full {
		request.Action = pb.AlarmRequest_ACTIVATE
	}
	if _, err := pb.NewMaintenanceClient(c.Client(t).ActiveConnection()).Alarm(t.Context(), request); err != nil {
		t.Fatalf("set the alarm NOSPACE to %t: %v", full, err)
	}
}
