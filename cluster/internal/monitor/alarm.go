package monitor

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/node"
	"github.com/fencelock/fencelock/internal/wait"
)

// alarmPoll is how often a member looks for changes of the alarms, which it has in memory.
const alarmPoll = 500 * time.Millisecond

var errCorrupt = errors.New("the members' data differ (alarm CORRUPT): start all members, so that a majority can outvote the damaged one")

// alarms says what each kind of alarm means.
var alarms = []struct {
	kind string
	err  error
}{
	{pb.AlarmType_CORRUPT.String(), errCorrupt},
	{pb.AlarmType_NOSPACE.String(),
		errors.New(`the cluster's store is full (alarm NOSPACE): ` +
			`raise --quota, or make room with "fencelock store", then run "fencelock alarm clear"`)},
}

// CorruptionErr returns an error if any member has raised the alarm CORRUPT.
func CorruptionErr(n *node.Node) error {
	if raisedAlarms(n)[pb.AlarmType_CORRUPT.String()] {
		return errCorrupt
	}
	return nil
}

// LogAlarms logs one line when an alarm is raised and one when it is cleared, until ctx ends.
// etcd has no event for that, so it polls.
func LogAlarms(ctx context.Context, n *node.Node) {
	var before map[string]bool
	for wait.Sleep(ctx, wait.UntilTick(alarmPoll)) {
		now := raisedAlarms(n)
		for _, a := range alarms {
			switch {
			case now[a.kind] && !before[a.kind]:
				n.Log.Error("no lock can be taken: "+a.err.Error(), zap.Strings("members", alarmedMembers(n, a.kind)))
			case !now[a.kind] && before[a.kind]:
				n.Log.Warn("the alarm " + a.kind + " is cleared")
			}
		}
		before = now
	}
}

// alarmedMembers returns the names of the current members that have an alarm of this kind.
func alarmedMembers(n *node.Node, kind string) (names []string) {
	for _, a := range n.Server.Alarms() {
		if m := n.Server.Cluster().Member(types.ID(a.MemberID)); m != nil && a.Alarm.String() == kind {
			names = append(names, cmp.Or(m.Name, strings.Join(m.PeerURLs, ",")))
		}
	}
	return names
}

// raisedAlarms returns for each kind of alarm whether a member has raised it.
func raisedAlarms(n *node.Node) map[string]bool {
	raised := map[string]bool{}
	for _, a := range alarms {
		raised[a.kind] = false
	}
	for _, a := range n.Server.Alarms() {
		raised[a.Alarm.String()] = true
	}
	return raised
}
