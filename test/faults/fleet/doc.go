// Package fleet tests that many clients return to work after a fault that has passed, beside as many of etcd's Mutex.
// It needs an otherwise idle machine:
//
//	go test -tags release -v ./test/faults/fleet
package fleet
