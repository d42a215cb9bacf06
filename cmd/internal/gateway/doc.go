// Package gateway serves locks and the records behind them over HTTP and JSON, for
// callers without a Go client: shell scripts, pipelines, and services in other languages.
//
// A lock that is taken here belongs to no process. It is one claim in the lock's queue,
// under a lease of its own. Anyone who has its sequencer can renew it, write behind it
// and release it, through any member. Members keep no state between requests: the key of
// a claim is derived from the id that the caller repeats.
//
// Every answer, of the API and of the console, has Cache-Control: no-store. Reads carry their sequencer
// in a header, which is no part of a cache's key, so a stored answer would pass by the fence.
//
// The gateway has no user of its own. Callers' names and passwords go to etcd, and the auth token
// that etcd returns is sent with every request made for them, so they have the same permissions
// as with a gRPC client.
package gateway
