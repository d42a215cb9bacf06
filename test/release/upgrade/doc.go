// Package upgrade tests a rolling upgrade from the last release to the working tree, and the rollback.
//
// It builds both versions, and replaces three member processes one at a time while clients of both versions take locks.
// The last release is the newest tag v* before HEAD, so the test needs a clone with the full history and its tags.
// It runs on Linux, as part of "make test-release", and takes a few minutes once both versions are compiled:
//
//	go test -tags release -v ./test/release/upgrade
package upgrade
