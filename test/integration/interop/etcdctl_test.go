//go:build release && linux

package interop

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

func beginEtcdctl(t *testing.T, s server, name string) acquire {
	p := lockWithEtcdctl(t, s, name, leaseTTL)
	return func(ctx context.Context) (release, error) {
		context.AfterFunc(ctx, func() { _ = p.Kill() })
		for tick := time.Tick(pollInterval); !strings.HasPrefix(p.Text(), queueOf(name)+"/"); <-tick {
			if !p.Running() {
				return nil, errors.Join(context.Cause(ctx), errors.New("etcdctl ended: "+p.Text()))
			}
		}

		return func(context.Context) error {
			err := p.Signal(syscall.SIGTERM)
			<-p.Ended()
			return err
		}, nil
	}
}

// lockWithEtcdctl starts an etcdctl that waits for a lock, and holds it until it ends.
func lockWithEtcdctl(t *testing.T, s server, name string, ttl int) *world.Process {
	t.Helper()
	path, err := etcdctl.Build()
	must(t, "etcdctl", err)
	return startProcess(t, exec.Command(path, "--endpoints=http://"+s.endpoint, "lock", fmt.Sprintf("--ttl=%d", ttl), queueOf(name)))
}

func TestQueueWithEtcdctl(t *testing.T) {
	must(t, "build etcdctl", errOf(etcdctl.Build())) // the first build takes longer than a lease lasts
	ways := []way{ours, {"concurrency.Mutex", beginMutex}, {"v3lock", beginV3Lock}, {"etcdctl lock", beginEtcdctl}}
	test := func(t *testing.T, s server) {
		t.Run("in turn", func(t *testing.T) {
			t.Parallel()
			testInTurn(t, s, ways)
		})
		t.Run("some die", func(t *testing.T) {
			t.Parallel()
			testForeignDeaths(t, s)
		})
	}

	onMember(t, test)
	t.Run("etcd 3.5", func(t *testing.T) { test(t, startEtcd35(t)) })
}

// A foreign waiter that dies is skipped, and its successor keeps waiting for the holder.
// If a foreign holder dies, our client gets the lock only once the lease has expired.
func testForeignDeaths(t *testing.T, s server) {
	const name = "orders/2"
	etcd := s.newEtcd(t, "")
	holder := lockWithEtcdctl(t, s, name, 5)
	awaitQueue(t, etcd, name, 1)
	lease := clientv3.LeaseID(claimsOf(t, etcd, name)[0].Lease)
	waiter := lockWithEtcdctl(t, s, name, 5)
	awaitQueue(t, etcd, name, 2)
	waiting := startContender(t, s, ours, name)
	awaitQueue(t, etcd, name, 3)

	must(t, "kill", waiter.Kill())
	awaitQueue(t, etcd, name, 2)
	waiting.wantWaiting(t)

	must(t, "kill", holder.Kill())
	waiting.awaitLock(t)
	if left, err := etcd.TimeToLive(stepContext(t), lease); err != nil || left.TTL > 0 {
		t.Errorf("the dead holder's lease: %+v, %v, want it to have ended", left, err)
	}
}
