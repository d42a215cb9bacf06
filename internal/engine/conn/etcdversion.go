package conn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrOldEtcd means that a client refuses to take locks in a plain etcd, because its revisions can go backward.
var ErrOldEtcd = errors.New("this etcd is too old")

// minEtcdVersion is the first release of etcd 3.5 that keeps its revision if it crashes during a compaction (etcd's
// CHANGELOG-3.5.md, and its issue 17780). Revisions are our tokens. Release 3.4.32 has that fix too, but fencelock does
// not support etcd 3.4.
var minEtcdVersion = []int{3, 5, 14}

// versionCheck keeps a new client from taking locks in an etcd that is older than minEtcdVersion.
//
// Every token begins with a lease, so the check is part of [Conn.GrantLease]. It ends for good with the first lease that
// it lets through: it cannot cost a running client its locks, and adds nothing to a reconnect. A refusal is not
// permanent, so a client that keeps trying starts to work once etcd has been upgraded.
//
// The check takes no round trip of its own. A client with several endpoints has their versions from its survey of cluster
// IDs. Any other client asks while its request for the lease is under way. A version that it cannot read counts as new enough.
type versionCheck struct {
	passed atomic.Bool

	mu       sync.Mutex
	surveyed map[int]string // by the endpoint's index, for those that answered their last survey; our members report ""
}

// note records how an endpoint has answered a survey.
func (v *versionCheck) note(endpoint int, version string, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if err != nil {
		delete(v.surveyed, endpoint)
		return
	}
	if v.surveyed == nil {
		v.surveyed = map[int]string{}
	}
	v.surveyed[endpoint] = version
}

// verdict returns the refusal that follows from the surveys, if any. known is false if no endpoint has answered one.
func (v *versionCheck) verdict() (known bool, _ error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, version := range v.surveyed {
		if err := checkEtcdVersion(version); err != nil {
			return true, err
		}
	}
	return len(v.surveyed) > 0, nil
}

// startVersionCheck begins the check for one request for a lease. It returns an error if the lease must not be requested.
// Otherwise, the caller must call finish once that request has ended. finish waits for the version for at most the given
// time, and returns an error if the lease must not be used.
func (c *Conn) startVersionCheck(ctx context.Context) (finish func(time.Duration) error, _ error) {
	nothingToDo := func(time.Duration) error { return nil }
	check := c.clusters.Load()
	if check == nil || check.versions.passed.Load() {
		return nothingToDo, nil
	}

	if err := check.wait(ctx); err != nil { // the request for the lease would wait for the first survey anyway
		return nil, err
	}
	if known, err := check.versions.verdict(); known {
		return nothingToDo, err
	}

	// Each request that shares the caller's attempt would move it on to the next member.
	ctx, cancel := context.WithCancel(context.WithValue(ctx, attemptKey{}, nil))
	version := make(chan string, 1)
	go func() {
		resp, _ := briefStatus(ctx, c.Etcd.ActiveConnection(), grpc.WaitForReady(true))
		version <- resp.GetVersion()
	}()

	return func(timeout time.Duration) error {
		defer cancel()
		defer time.AfterFunc(timeout, cancel).Stop()
		return checkEtcdVersion(<-version)
	}, nil
}

// endVersionCheck records that the client has got a lease, and may hold locks from now on.
func (c *Conn) endVersionCheck() {
	if check := c.clusters.Load(); check != nil {
		check.versions.passed.Store(true)
	}
}

// checkEtcdVersion refuses a release of etcd 3 before minEtcdVersion, whatever suffix its vendor has added. No other major
// version has this API, so any other text comes from a different server, about which it proves nothing.
func checkEtcdVersion(version string) error {
	var minor, patch int
	n, _ := fmt.Sscanf(version, "3.%d.%d", &minor, &patch)
	if n == 2 && slices.Compare([]int{3, minor, patch}, minEtcdVersion) < 0 {
		return oldEtcdError{version}
	}
	return nil
}

// oldEtcdError holds the version that etcd has reported.
type oldEtcdError struct{ version string }

func (e oldEtcdError) Error() string {
	return fmt.Sprintf("%v: its version is %s, and fencelock needs %d.%d.%d or later, which fixes a bug that can make tokens go backward "+
		"after a crash; upgrade every member of etcd", ErrOldEtcd, e.version, minEtcdVersion[0], minEtcdVersion[1], minEtcdVersion[2])
}

func (e oldEtcdError) Unwrap() error { return ErrOldEtcd }

// GRPCStatus returns a code for which Hedge does not repeat the request.
func (e oldEtcdError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}
