// Package snapshot saves the data of a running cluster, verifies snapshots, and turns
// them into the first data of a new cluster that does not issue any token twice.
//
// The API of this package is not stable in 0.1: any release may change it.
//
//	cluster ──Save──▶ FILE ──Restore──▶ origin.db ──cluster.Start──▶ member/
//	                                    origin.json
//
// If the cluster has lost its majority, a [Dir] saves the same kind of file from the directory of a stopped member.
//
// Save and Verify use etcd's own format: the database, followed by its SHA-256. Restore
// does not start anything. It stages the edited database in an empty data directory, with
// a note of its origin. When the members have agreed on a first start, each of them
// creates etcd's data from it.
//
// # What Restore edits
//
//   - Keys that are attached to a lease are deleted, and so are all leases. Otherwise
//     those who held locks at the time of the snapshot would hold them again, and their
//     handles and sequencers would work.
//   - All fences are closed at the floor, at a new revision. They refuse old tokens as
//     well as writes that were prepared under an old fence.
//   - The store's revision is set to the floor, and everything up to it counts as
//     compacted. So all later tokens are above the floor, and a client that watched the
//     old cluster learns that its revision was compacted.
//   - Members, alarms and the cluster's version are removed. Users and roles are kept.
//
// The same snapshot and floor produce the same bytes on every host, so members can
// compare what they start from.
//
// One more edit waits for the first start, when the members have agreed on the time of the
// restore, which is the latest one on any host. That time goes into the last run of every job.
// A job that runs at most once skips all ticks up to it, since the old cluster may have run them.
//
// # Guarantees and limits
//
//   - The default floor is the current time, in microseconds since 1970. It is above all
//     revisions of any cluster whose floor was 1, the time of its first start, or the
//     default floor of an earlier restore, and that made fewer than a million writes
//     per second, provided that no clock was ahead of this host's.
//   - If the clock is behind the snapshot's revision, because it is wrong or because a
//     higher floor was once given by hand, the default floor is as far above the snapshot
//     as the current time is above 2026. A second restore then starts above the first one
//     as long as this host's clock advances in between.
//   - A floor that is given by hand cannot be checked completely: see [RestoreConfig].
//   - Everything written after the snapshot is lost.
package snapshot
