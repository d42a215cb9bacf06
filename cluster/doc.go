// Package cluster runs one member of a fencelock cluster: an embedded etcd server with
// settings that are safe for locks. Only this package and those below it import etcd's
// server, so a program that is only a client does not link it.
//
// The API of this package is not stable in 0.1: any release may change it.
//
// # Life of a member
//
//	Start ──▶ starting ──ready──▶ running ──Close──▶ stopped
//	             │                   │
//	             └──error──▶ ∅       └──Err: stopped by itself──Close──▶ stopped
//
// On the first start of a cluster with several members, the members first agree that all
// of them are new, as described in package bootstrap. A member whose directory has data
// starts at once.
//
// Start returns either a member that has answered a linearizable read, or an error, in which
// case nothing is left running. A member without data waits for the others for at most
// [Config.StartTimeout]; a restart waits until its context ends. Clients that connect
// earlier wait: no request is served before the member is ready, even if its etcd server
// is already running.
//
// Close transfers leadership to another member first, so a planned stop needs no
// election. Then it lets the requests in progress finish, and ends watches and
// keep-alives with an error that makes clients try another member.
//
// # Guarantees
//
//   - A data directory is used by one member at a time, and only by the member it was
//     created for: [ErrInUse], [ErrForeignDataDir]. A new one is never nested with an existing one.
//   - A member that has lost its data does not start a second history: [ErrReplace].
//     A single member that has lost its whole directory cannot know that:
//     it starts a new cluster, says so, and issues tokens above [Config.TokenFloor].
//   - A member does not join with a quota below the lowest that the running members report,
//     or start from a restored snapshot that would fill its store. A restart may have any quota.
//   - The write-ahead log is synced before a write is acknowledged.
//   - A member whose log has lost acknowledged entries does not start: [ErrDamaged].
//   - When a member restarts, its data is compared with that of the other members before
//     it serves clients, and again after each compaction. If a majority has other data, the
//     member stops with [ErrDamaged], and the others go on serving.
//   - Holds and leases with a TTL above five minutes keep the time that they
//     have left through elections and restarts. Other leases start over.
//   - A member never blocks on its logger. While its disk hangs or it applies no writes, it sends
//     clients to other members, provided that a majority is healthier: [Member.StallErr].
//
// If etcd cannot continue in a running member, because of a failed fsync or a broken
// database, the process exits, as with etcd itself: to continue could mean acknowledging
// writes that are not stored. While a member is starting, Start returns an error instead.
package cluster
