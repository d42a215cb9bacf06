package datadir

import (
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/staging"
)

// creation returns the directory's origin, with the floor that all members agreed on. It returns
// false if the member joined an existing cluster, or if the files are inconclusive.
func (dir *Dir) creation() (staging.Origin, bool) {
	origin, hasOrigin, err := staging.ReadOrigin(dir.path)
	if !hasOrigin || err != nil || dir.Joined() {
		return origin, false
	}

	if decision, _ := dir.Decision(); decision != nil {
		origin.Floor = decision.Floor
		return origin, true
	}
	id, err := readIdentity(dir.identityPath())
	return origin, err == nil && len(id.Peers) == 1 // a single member records no decision
}

// FirstRevision returns the revision at which the cluster was created empty. It returns 0 if the cluster
// was restored, or if this member joined it later.
func (dir *Dir) FirstRevision() int64 {
	if origin, ok := dir.creation(); ok && origin.Snapshot == "" {
		return origin.Floor
	}
	return 0
}

// LogStart logs which kind of start this is, because they all look alike once the member is ready. It is
// called just before etcd starts.
func (dir *Dir) LogStart(log *zap.Logger, joins bool) {
	origin, _ := dir.creation()
	path := zap.String("dir", dir.path)
	floor := zap.Int64("floor", origin.Floor)

	switch {
	case dir.Ran():
		log.Info("restarting with this member's data", path)
	case joins || dir.Joined():
		log.Info("joining a running cluster as a new member", path)
	case origin.Snapshot != "":
		log.Info("starting a cluster restored from a snapshot", path, zap.String("snapshot", origin.Source), floor)
	default:
		log.Info("starting a NEW, EMPTY cluster, without records or users", path, floor)
	}
}
