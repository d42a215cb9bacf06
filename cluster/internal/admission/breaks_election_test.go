package admission

import (
	"testing"

	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
)

// The requests are not sent, because etcd's service for elections leaves goroutines behind.
func TestElectionsCannotForgeBreaks(t *testing.T) {
	const forged, want = `{"user":"root"}`, `{"user":"ann"}`
	campaign := &v3electionpb.CampaignRequest{Name: []byte("ns/lock/a/@broken"), Lease: 0x44, Value: []byte(forged)}
	proclaim := &v3electionpb.ProclaimRequest{Leader: &v3electionpb.LeaderKey{Key: []byte("ns/lock/a/@broken/44")}, Value: []byte(forged)}
	stampBreaks(campaign, "ann")
	stampBreaks(proclaim, "ann")
	if string(campaign.Value) != want || string(proclaim.Value) != want {
		t.Errorf("got the values %s and %s, want %s", campaign.Value, proclaim.Value, want)
	}
}
