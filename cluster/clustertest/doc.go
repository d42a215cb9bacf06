// Package clustertest runs real members in the test's process, on free loopback ports and
// with data in a temporary directory:
//
//	c := clustertest.Start(t, 3)
//	etcd := c.Client(t)
//
// Everything is stopped when the test ends. If a step such as a restart fails, the test
// ends with t.Fatal, so call the methods only from the test's own goroutine.
//
// By default, members do not sync to disk. A test cannot notice this, because a member
// that is stopped within the process loses no data either way. They also hash passwords at
// the lowest cost.
//
// Package cluster is not stable yet, so the fields and functions here that expose its types may change with it.
package clustertest
