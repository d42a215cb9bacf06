// Package robustness runs etcd's own robustness tests against fencelock's members.
//
// The other tests of faults use checks that were written together with the product, and may share its blind spots.
// Here the traffic, the model and the checker are those of go.etcd.io/etcd/tests/v3, imported unchanged. This package
// starts three "fencelock server" processes, pauses and kills them, and asks for the verdicts. It needs Linux:
//
//	go test -C test/faults/robustness -tags release -count=1 -v ./...
//
// Without -count=1, go test may repeat an earlier result, because it does not know that the tests build the members.
// The flag -seed chooses the order of the faults. It does not replay a run, since etcd's traffic takes no seed, so a
// run that fails saves the clients' histories and the members' Raft logs in etcd's format, and prints where they are.
//
// # What is checked
//
// A member is etcd with interceptors in front of it, and with its own handling of leases. The question is whether it
// still keeps the promises of etcd's API, on which every lock depends. The checker gives three verdicts:
//
//   - Reads, writes, transactions, compactions, and the grants and revocations of leases are linearizable.
//   - Watches deliver every event of the Raft log once and in order, and can be resumed.
//   - A read at an earlier revision returns what the Raft log says. The checker calls such reads serializable.
//
// Only "Success" passes: the checker also has verdicts for a search that timed out and for a check that it skipped.
// The members must also have the same hash of their data at the end.
//
// TestDefects shows that each of the three verdicts can go against a member, with the defects in testdata/defects.go.
//
// # What is not checked
//
// The traffic uses plain keys. It passes the gate, the checks for overload and admission, and the recorder's delay of
// compactions, but it takes no lock, and writes no seal or fence. So group commit passes every transaction on
// unchanged, the sweep finds nothing to remove, and fencelock's client is not involved. The requests are too small and
// too few for the limits of admission and overload, and there are no users. No lease is renewed or expires, because
// etcd's model has no clock, so the members' own renewals and revocations do not run. Nothing is defragmented, no member
// falls far enough behind to need a snapshot, and neither networks nor disks fail.
//
// # What was adapted
//
//   - etcd's reader of the Raft log panics at the checkpoints that a leader writes for long leases. It gets copies of
//     the logs in which those entries are empty. Checkpoints change no key and no revision.
//   - The cluster starts at revision 1, as the model does, and not at the clock.
//   - Members keep old revisions for longer than a run lasts, because the model only allows for compactions by clients.
//   - Requests time out after 3 s instead of 200 ms. On a busy machine, too many would otherwise have an unknown outcome,
//     which proves little, and makes the search for a linearization grow exponentially.
//   - etcd requires a rate of requests. Here, each step of a run lasts for a number of revisions instead, so a slow
//     machine takes longer, and does not check less.
package robustness
