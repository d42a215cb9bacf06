// Package console serves web pages that show what is locked, by whom, and whether
// everything works: a list of locks, one lock with its timeline, and the cluster.
//
// # Where the data comes from
//
// The current state comes from one watch of all queues (see client.View), shared by all
// viewers with the same rights, and from the leases of the holders, which are queried
// every few seconds. Both stop a minute after the last page was closed, so a console that
// nobody uses costs nothing.
//
// The recent past comes from etcd's history. The page of a lock watches its queue from
// the oldest revision that has not been compacted, and so sees when each claim was put
// and deleted. Refused writes are in the history, too, because package kv writes their
// tokens to a key. Anything earlier is marked as unknown.
//
// What etcd does not store, each process that serves the console keeps in memory for an
// hour: the time of each revision, which members led or were down, the number of claims
// and sessions, the longest queues, and response times. That is 3,600 ticks and 360 samples
// with up to 50 queues, a few megabytes at most.
//
// # Pages
//
// The server renders all pages, and renders them again when something changes: a request
// for the same address as text/event-stream receives the page's body each time it differs
// from the last one. The script applies the differences. Without it, the pages work, but
// do not update. A slow viewer skips changes, so nothing is queued for it.
//
// Viewers see what their etcd user may read. Breaking a lock requires a login or
// Config.Break.
package console
