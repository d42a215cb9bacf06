package main

// Marks are the mechanisms and rare branches that the seeds of the gate have to reach. Each is a comment at its place
// in the source; see [patch.Mark]. To list them, run "git grep sim:reached".
//
// If a mark is no longer reached, give the seeds a knob, traffic or a fault that leads there. Remove it only
// with its mechanism.

// These marks are the subject of TestFormerLeader.
const (
	droppedRevocation = "leases: a former leader's revocation is dropped"
	refusedRenewal    = "leases: an unconfirmed leader refuses a renewal"
	fastElection      = "failover: a leader is replaced at once"
	twoLeaders        = "failover: a leader lives on beside its successor"
)

// These marks are the subject of TestTransfersOverHTTP.
const (
	acknowledgedCommit = "transfer: a commit over HTTP is acknowledged"
	overtakenCommit    = "transfer: a commit over HTTP is overtaken"
	abandonedCommit    = "transfer: a commit over HTTP follows a release"
)

// These marks are the subjects of TestFiveMembers and TestMixedTimings.
const (
	leaderWithFollower = "members: a leader is cut off together with a follower"
	changedTiming      = "members: a fault restarts one, which chooses a new timing"
	raisedTTL          = "leases: a long election timeout raises a TTL"
)
