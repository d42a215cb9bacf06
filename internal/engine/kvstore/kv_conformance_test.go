package kvstore_test

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/fencingtest"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// resource is a namespace in a cluster, with the claims that its tokens belong to.
type resource struct {
	cluster *clustertest.Cluster
	etcd    *clientv3.Client
	space   keys.Space
	name    string
	client  *client.Client // for delegated handles
	owned   bool           // operations use the handles of the clients that own the claims

	faults *grpcfault.Injector // of all its clients

	mu      sync.Mutex
	claims  map[string]string // the key of the holder's claim, by lock
	handles map[fencing.Sequencer]kv.KV
}

func (r *resource) Do(ctx context.Context, op fencingtest.Op) (string, error) {
	handle, err := r.handle(op.Sequencer)
	if err != nil {
		return "", err
	}

	switch op.Kind {
	case fencingtest.Read:
		record, err := handle.Get(ctx, op.Key)
		return string(record.Value), err
	case fencingtest.Write:
		_, err = handle.Put(ctx, op.Key, []byte(op.Value))
	case fencingtest.Delete:
		_, err = handle.Delete(ctx, op.Key)
	case fencingtest.Advance:
		err = handle.Advance(ctx)
	}
	return "", err
}

func (r *resource) handle(seq fencing.Sequencer) (kv.KV, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if handle := r.handles[seq]; handle != nil {
		return handle, nil
	}
	return r.client.KV(seq)
}

// nextToken deletes the holder's claim, like the end of its lease, and takes the lock with
// a new client.
func (r *resource) nextToken(t testing.TB, lock string) fencing.Token {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.claims[lock]; old != "" {
		if _, err := r.etcd.Delete(t.Context(), old); err != nil {
			t.Fatal(err)
		}
	}

	held, err := r.connect(t).Lock(t.Context(), lock)
	require.NoError(t, err)
	r.claims[lock] = claimKey(t, r.etcd, r.space, held.Sequencer())
	if r.owned {
		r.handles[held.Sequencer()] = held.KV()
	}
	return held.Token()
}

func (r *resource) connect(t testing.TB) *client.Client {
	t.Helper()
	return connect(t, r.faults, client.Config{Endpoints: r.cluster.Endpoints(), Namespace: r.name})
}

func TestConformance(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	var spaces atomic.Int64
	for name, owned := range map[string]bool{"delegated handles": false, "owned handles": true} {
		t.Run(name, func(t *testing.T) {
			fencingtest.Run(t, fencingtest.Harness{
				Open: func(t testing.TB, _ fencingtest.Verify) fencingtest.Resource {
					name := fmt.Sprintf("space%d", spaces.Add(1))
					space, err := keys.NewSpace(name)
					if err != nil {
						t.Fatal(err)
					}

					r := &resource{
						cluster: cluster,
						etcd:    cluster.Client(t),
						space:   space,
						name:    name,
						owned:   owned,
						faults:  &grpcfault.Injector{},
						claims:  map[string]string{},
						handles: map[fencing.Sequencer]kv.KV{},
					}
					r.client = r.connect(t)
					return r
				},
				Reopen: func(_ testing.TB, r fencingtest.Resource) fencingtest.Resource {
					cluster.Kill(0)
					cluster.Restart(0)
					return r
				},
				NextToken: func(t testing.TB, r fencingtest.Resource, lock string) fencing.Token {
					return r.(*resource).nextToken(t, lock)
				},
				SpoilAnswer: func(_ testing.TB, r fencingtest.Resource) {
					r.(*resource).faults.Set(1, grpcfault.Writes, func(req grpcfault.Request) error {
						return cmp.Or(req.Send(), status.Error(codes.PermissionDenied, "a proxy's 403"))
					})
				},
				Without: map[fencingtest.Capability]string{
					fencingtest.AnyToken: "a token is the revision of a claim",
					fencingtest.Verifies: "a handle finds the claim by itself",
					fencingtest.AnyGuard: "a sequencer of another lock leads to the records of that lock",
					fencingtest.Texts:    "it takes a fencing.Sequencer",
				},
			})
		})
	}
}
