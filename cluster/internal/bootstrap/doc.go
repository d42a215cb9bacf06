// Package bootstrap lets the members of a new cluster agree that it is new, before any of
// them starts etcd. Thus three identical commands create one cluster, and a directory
// that was wiped or restored cannot start a second history in which tokens are issued
// again.
//
// # The protocol
//
// A data directory in which no member has run has a random incarnation ID, which is on disk
// before any other member learns it. A wiped directory gets a new one, and so does a
// directory into which a snapshot is restored. Until etcd takes over the peer port, the
// member serves its [Answer] there and queries all other members for theirs:
//
//	no decision ──every peer answered──▶ decided ──every peer shows it,──▶ etcd starts
//	     │                                  ▲       or one peer runs under it
//	     └───────a peer's decision names────┘
//	             my incarnation ID: adopt it
//
// Round 1. When all peers have answered that they have never run, and their incarnation IDs differ
// while their lists of peers, token floors and snapshots are the same, the member writes
// the decision: which incarnation ID belongs to which address. The decision is synced and never
// replaced.
//
// Round 2. When all peers have shown the same decision, or one of them already runs etcd
// under it, the member starts etcd. The token of the etcd cluster is a hash of the
// decision, so once etcd has taken over a peer port, its cluster ID shows which decision
// it runs under. One round is not enough: if a member started etcd at once, the others
// would be left with a peer that no longer answers.
//
// # Guarantees, for any order of events, crash or stale answer
//
//   - As long as one of three directories survives, there are never two decisions under
//     each of which a majority runs. An exhaustive model of [Next] shows this.
//   - A member that is killed at any point finishes with the same command.
//   - All members have to be up at the same time once, for the first start. Later starts
//     skip this package: a member whose directory has data starts at once.
//
// A directory that was lost is no longer part of the cluster. But if a majority reports a
// new learner at the member's address that has never run, this member may be that
// learner: [ErrExpected].
//
// So a member with an empty directory knows that its cluster is new only at the end of round 1. That is where
// a cluster that would be open to the network is refused: [ErrInsecure]. Each answer says whether its member
// would be, so that no member records a decision, and all can start again with other settings.
//
// What cannot be resolved is refused: [ErrReplace], [ErrInterrupted], [ErrDisagree]. A
// member that refuses continues to answer for a second, so that its peers see the reason,
// too. If a peer does not answer, the member waits for it, because it cannot know what
// that peer has decided.
//
// There is no protection if all directories are wiped. Nothing is left to remember the
// old cluster, and the commands create a new one. Only its token floor, which comes from the
// clocks by default, keeps its tokens above the old ones.
package bootstrap
