package bootstrap

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"
)

var (
	// ErrReplace means that the cluster exists, and this directory is not part of it.
	// Only the running members can readmit a member with an empty directory.
	ErrReplace = errors.New("the cluster already exists, and this directory does not belong to it")

	// ErrExpected means that the cluster exists and has a new member that has never run,
	// which may be this one.
	ErrExpected = errors.New("the cluster already exists, and expects this member")

	// ErrInterrupted means that a first start was interrupted, and a directory has lost
	// its incarnation ID since. The cluster has to be created again.
	ErrInterrupted = errors.New("the first start was interrupted, and a directory has changed since")

	// ErrDisagree means that the members have different configurations or directories.
	ErrDisagree = errors.New("the members do not agree")

	// ErrInsecure means that the cluster is new, and a member has an [Answer.Exposure].
	ErrInsecure = errors.New("a new cluster would be open to the network")
)

// Insecure returns the error for an [Answer.Exposure]. It names the variable too, which is how a container gets its settings.
func Insecure(exposure string) error {
	return fmt.Errorf("%w: %s; to start it anyway, pass --insecure or set FENCELOCK_SERVER_INSECURE=true", ErrInsecure, exposure)
}

// exposure returns an error if this member or a peer must not found a cluster. All peers must have an Answer.
func exposure(self Answer, heard map[string]Heard) error {
	if self.Exposure != "" {
		return Insecure(self.Exposure)
	}
	for member, h := range sortedByMember(heard) {
		if h.Answer.Exposure != "" {
			return fmt.Errorf("at %s: %w", member, Insecure(h.Answer.Exposure))
		}
	}
	return nil
}

// replaceAdvice returns the end of all ErrReplace errors. It identifies this member by a peer URL,
// because the cluster may know it by another name.
func replaceAdvice(self Answer) string {
	address, _, _ := strings.Cut(self.Member, ",")
	return "if this member's disk was lost, run `fencelock member replace " + address + "` against the running members; " +
		"if most members have lost theirs, see `fencelock snapshot save --help`"
}

func lostData(self Answer) error {
	return fmt.Errorf("%w: member %s has run in it before, and its data is gone; %s", ErrReplace, self.Member, replaceAdvice(self))
}

// hasRun returns an error if etcd is running, or has run, at a peer.
func hasRun(self Answer, heard map[string]Heard) error {
	for member, h := range sortedByMember(heard) {
		ran := h.Answer != nil && h.Answer.Ran
		switch {
		case self.Snapshot != "" && self.Decision == nil && (h.Cluster != "" || ran):
			return fmt.Errorf("%w: it holds a restored snapshot, and %s has already run; "+
				"if that is the old cluster, stop all its members and move their directories away before you restore; "+
				"if it is the restored one, empty this directory, and %s",
				ErrReplace, member, replaceAdvice(self))
		case h.Cluster != "" && self.Decision != nil:
			return fmt.Errorf("%w: %s runs in cluster %s, and this directory belongs to another; %s",
				ErrReplace, member, h.Cluster, replaceAdvice(self))
		case h.Cluster != "":
			return fmt.Errorf("%w: %s runs etcd cluster %s, and this directory is empty; %s; "+
				"if that member is not part of your cluster, correct --peers",
				ErrReplace, member, h.Cluster, replaceAdvice(self))
		case ran:
			return fmt.Errorf("%w: %s ran once and has lost its data, and this directory is empty; "+
				"start the members that have data, then %s",
				ErrReplace, member, replaceAdvice(self))
		}
	}
	return nil
}

func interrupted(self Answer, stranger string) error {
	return fmt.Errorf("%w: the data directories of %s and %s come from different first starts; "+
		"if this cluster never served clients, no data is lost: stop all members, empty all of their data directories (%s), "+
		"and start again; otherwise restore a snapshot, or start with empty directories",
		ErrInterrupted, self.Member, stranger, strings.Join(self.Peers, ", "))
}

// disagreement returns an error if something that must be equal differs, or vice versa.
func disagreement(self Answer, heard map[string]Heard) error {
	incarnations := map[string]string{self.IncarnationID: self.Member}
	names := map[string]string{self.Name: self.Member}
	for member, h := range sortedByMember(heard) {
		a := h.Answer
		if a == nil {
			continue
		}
		if why := differs(self, member, *a); why != "" {
			return fmt.Errorf("%w: %s", ErrDisagree, why)
		}

		if other, ok := incarnations[a.IncarnationID]; ok {
			return fmt.Errorf("%w: the directories of %s and %s are copies of each other; empty one of them", ErrDisagree, other, member)
		}
		if other, ok := names[a.Name]; ok {
			return fmt.Errorf("%w: %s and %s both have the name %q; give each a name of its own with --name",
				ErrDisagree, other, member, a.Name)
		}
		incarnations[a.IncarnationID], names[a.Name] = member, member
	}
	return nil
}

// differs returns how a differs from what self expects of that member, or "".
func differs(self Answer, member string, a Answer) string {
	switch {
	case a.Member != member:
		return fmt.Sprintf("the member at %s identifies itself as %s; correct --peers, or check where these addresses point",
			member, a.Member)
	case !slices.Equal(a.Peers, self.Peers):
		return fmt.Sprintf("here --peers is %s, and at %s it is %s; give all members the same list",
			strings.Join(self.Peers, ", "), member, strings.Join(a.Peers, ", "))
	case a.Snapshot != self.Snapshot:
		return fmt.Sprintf("here the directory holds %s, and at %s %s; move the directories away on the hosts that differ, "+
			"and restore the same snapshot there with the same --token-floor",
			snapshotName(self), member, snapshotName(a))
	case a.FloorNow != self.FloorNow || (!a.FloorNow && a.Floor != self.Floor):
		return fmt.Sprintf("here the token floor is %s, and at %s it is %s; give all members the same --token-floor",
			floorName(self), member, floorName(a))
	case a.Heartbeat != self.Heartbeat || a.Election != self.Election:
		return fmt.Sprintf("here --heartbeat is %v and --election %v, and at %s they are %v and %v; give all members the same values",
			self.Heartbeat, self.Election, member, a.Heartbeat, a.Election)
	case clocksDiffer(self, a):
		return fmt.Sprintf("the clock here shows %s, and the clock of %s shows %s, and both take their token floor from it; "+
			"set the clocks, or give all members the same number with --token-floor",
			clockText(self), member, clockText(a))
	case a.Cluster != self.Cluster:
		return fmt.Sprintf("here the cluster's token is %q, and at %s it is %q; use the same token on all members",
			self.Cluster, member, a.Cluster)
	}
	return ""
}

// maxSkew is the maximum difference between the clocks of two members if they are used
// for the token floor. Synchronized clocks differ by far less, and an answer takes far
// less time.
const maxSkew = time.Minute

// clocksDiffer compares the clocks if they are used for the token floor. If one clock
// were years ahead, its floor would be chosen, and the next cluster created with the
// current time as its floor would start below it.
func clocksDiffer(self, a Answer) bool {
	if !self.FloorNow || self.Decision != nil || a.Decision != nil {
		return false
	}
	return time.UnixMicro(a.Clock).Sub(time.UnixMicro(self.Clock)).Abs() > maxSkew
}

func clockText(a Answer) string { return time.UnixMicro(a.Clock).UTC().Format(time.RFC3339) }

func snapshotName(a Answer) string {
	if a.Snapshot == "" {
		return "no snapshot"
	}
	return fmt.Sprintf("snapshot %.12s with floor %d", a.Snapshot, a.Floor)
}

func floorName(a Answer) string {
	if a.FloorNow {
		return "not given"
	}
	return fmt.Sprint(a.Floor)
}

// sortedByMember returns the responses in a fixed order, so that the same reason is
// reported each time.
func sortedByMember(heard map[string]Heard) iter.Seq2[string, Heard] {
	return func(yield func(string, Heard) bool) {
		for _, member := range slices.Sorted(maps.Keys(heard)) {
			if !yield(member, heard[member]) {
				return
			}
		}
	}
}
