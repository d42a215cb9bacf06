package admin

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestDifferentQuotas(t *testing.T) {
	for want, quotas := range map[string][]int64{
		"":                           {2 << 30, 0, 2 << 30}, // one does not answer
		"1536MiB on c; 2GiB on a, b": {2 << 30, 2 << 30, 3 << 29},
		"1000 on b; 1KiB on a":       {1024, 1000},
	} {
		var members []State
		for i, quota := range quotas {
			members = append(members, State{Member: Member{Name: string(rune('a' + i))}, Quota: quota})
		}
		if got := DifferentQuotas(members); got != want {
			t.Errorf("quotas %v: got %q, want %q", quotas, got, want)
		}
	}
}

func TestDiskLow(t *testing.T) {
	const size = 1 << 30
	for free, want := range map[int64]bool{0: true, size + 511<<20: true, size + 512<<20: false} {
		if got := (State{DBSize: size, DiskFree: &free}).DiskLow(); got != want {
			t.Errorf("%d bytes are free: got %t, want %t", free, got, want)
		}
	}
	if (State{DBSize: size}).DiskLow() {
		t.Error("got a low disk for a member that does not report its free space, want none")
	}
}

func TestAlarmsNameTheirMembers(t *testing.T) {
	const other = "etcdserver: no leader"
	alarms, others := splitAlarms([]string{
		(&pb.AlarmMember{Alarm: pb.AlarmType_CORRUPT}).String(),
		other,
		(&pb.AlarmMember{Alarm: pb.AlarmType_NOSPACE, MemberID: 0xbb}).String(),
		(&pb.AlarmMember{Alarm: pb.AlarmType_NOSPACE, MemberID: 0xaa}).String(),
	})
	List{Members: []Member{{ID: 0xaa, Name: "a"}}}.nameAlarms(alarms)

	got := others
	for _, alarm := range alarms {
		got = append(got, alarm.String())
	}
	want := []string{other, "alarm NOSPACE, raised by member a", "alarm NOSPACE, raised by a former member (id bb)", "alarm CORRUPT"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
