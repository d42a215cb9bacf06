// Package console serves web pages that show what is locked, by whom, and whether everything
// works: a list of locks, one lock with its timeline, and the cluster.
//
// # Where the data comes from
//
// Pages are rendered from a snapshot: the client's lists of locks and semaphores, the holders'
// sessions, and the operator's survey of the members. A request that finds the last snapshot
// expired takes a new one, so a console that nobody looks at sends no requests. Viewers who may
// read the same prefixes share snapshots through a cache, but each viewer's own permissions are
// checked before every rendering.
//
// The console knows only the past that it has seen. While a cache has viewers, it watches its
// locks to learn when they were granted and how their claims ended, and keeps samples for the
// charts. All of that is dropped a minute after the last viewer has left.
//
// # Pages
//
// The server renders all pages. A request for the same address as text/event-stream receives the
// page's body again whenever it has changed, and the script applies the differences. Without the
// script, the pages work but do not update. A slow viewer skips snapshots, so nothing is queued.
//
// Breaking a lock requires a login or Config.Break.
package console
