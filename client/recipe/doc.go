// Package recipe has the common jobs that are done with locks, as one call each.
//
//	Once        run one tick of a scheduled job, in one of all the processes that try
//	Lead        run a function whenever this process is the leader; see Leader and WatchLeader
//	Partition   share a number of locks evenly with other workers
//	LockAny     take whichever of some locks is free
//
// The recipes use the public API of package client, and return its errors. They add nothing to its guarantees:
// a process that is paused can overlap its successor, and only a fence stops its writes. All of them work on
// a plain etcd, too.
package recipe
