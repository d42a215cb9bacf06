// Package console serves web pages that show what is locked, by whom, and whether everything
// works: a list of locks, one lock with its queue and records, the jobs, the history, and the cluster.
//
// # Where the data comes from
//
// The current state comes from a snapshot: the client's lists of locks and semaphores, the holders'
// sessions, and the operator's survey of the members. A request that finds the last snapshot
// expired takes a new one, so a console that nobody looks at sends no requests. The locks are read
// less often if that is expensive, but the members are surveyed every few seconds regardless. Viewers who may
// read the same prefixes share the locks through a cache, but each viewer's own permissions are
// checked before every rendering. Only pages with the same login share a survey. A cache is dropped
// a minute after its last viewer has left.
//
// A lock's page also reads its own queue for each rendering, so it is never older than the history that it shows.
// It reads the session of the first waiter too, which is who would get the lock after a break.
//
// The jobs are cached beside the snapshot, and are read only for the pages that show them. The store
// has no index of jobs, so each refresh scans a limited number of record keys for new jobs, and
// then inspects every known job, as "fencelock jobs" does.
//
// The keys and sizes of a lock's first records are cached there too, and are shown only after a check that the
// viewer may read that lock's records. A value has to be read to learn its size, but is then dropped, and is not read
// again until it changes. Only the value that a page's address asks for is kept. It is read with that viewer's own
// credentials, and is never shared.
//
// The history of locks comes from diagnose.ReadHistory, with the viewer's own credentials. The members
// have to read files to answer, so only pages that show the history request it, and an open page spends
// at most about 5% of its time on these requests. It reads the history again as soon as a member fails or returns.
//
// # Outages
//
// A page states only what has been read. If the locks cannot be read, it shows the last snapshot,
// if there is one, as the last known state. The sessions are left out, so that no lock is called
// stuck and no expiry is predicted. Jobs and records are not shown.
//
// A viewer's token can expire during an outage, and cannot be replaced without a quorum. The members then ignore that
// viewer, which must not be mistaken for their silence: a request without a login tells the two apart.
//
// # Pages
//
// The server renders all pages. A request for the same address as text/event-stream receives the
// page's body again whenever it has changed, and the script applies the differences. Without the
// script, the pages work but do not update. A slow viewer skips snapshots, so nothing is queued.
// If the viewer is refused, the stream logs in again, and looks up the viewer's prefixes again. If that does not help, it
// replaces the page with the reason and ends, and the script asks again after a few seconds. A stream also sends an event every
// second, so that the script can mark the page as old if the console hangs, or if it has been waiting for the cluster.
//
// Each page has a template, which holds the markup, and a Go type, which reads the data and chooses
// the sentences: lock.html and lockPage, for example. page.html and frame surround them all.
//
// Breaking a lock requires a login or Config.Break. A break expires the cache. A failed break redirects to a page that
// needs neither the cluster nor a login, and shows the form again from its address. The address is signed with a key in
// the browser's cookie, so that a link cannot invent an outcome or an owner, and any console can check it.
package console
