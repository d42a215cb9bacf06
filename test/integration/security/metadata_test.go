package security

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cluster/snapshot"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
)

const bearer = "Bearer for-another-service"

// forwarding returns the context of a service that passes its own user's header on to other services.
func forwarding(t *testing.T) context.Context {
	return metadata.AppendToOutgoingContext(stepContext(t), "authorization", bearer)
}

// unsendable adds a header that gRPC refuses to send. It exposes a leak that a member would ignore.
func unsendable(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "unsendable", "\n")
}

func hasBearer(ctx context.Context) bool {
	md, _ := metadata.FromOutgoingContext(ctx)
	return slices.Contains(md.Get("authorization"), bearer)
}

func TestForwardedMetadataHasNoEffect(t *testing.T) {
	t.Run("certificate", func(t *testing.T) {
		files := newCertDir(t, "root", "clerk")
		c := startWithTLS(t, 1, files)
		enableAuth(t, newClient(t, c, client.Config{TLSFiles: files.client("root")}).Etcd(), "clerk", true)
		clerk := newClient(t, c, client.Config{TLSFiles: files.client("clerk"), RequestTimeout: testTimeout})

		login := require.Must(clerk.Etcd().Authenticate(stepContext(t), "root", "root"))(t)
		asRoot := metadata.AppendToOutgoingContext(stepContext(t), rpctypes.TokenFieldNameGRPC, login.Token)
		_, err := clerk.Inspect(asRoot, "payroll/a")
		locktest.WantError(t, "inspect with root's token as metadata", err, rpctypes.ErrPermissionDenied)
		must(t, "read through Client.Etcd with that metadata", errOf(clerk.Etcd().Get(asRoot, "payroll/a")))

		useEveryPackage(forwarding(t), t, clerk)
	})

	t.Run("password", func(t *testing.T) {
		useEveryPackage(unsendable(forwarding(t)), t, newClient(t, startWithLogins(t, 1, 0), asClerk()))
	})

	t.Run("JWT", func(t *testing.T) {
		c, platform := startWithIssuer(t, 1, nil)
		enableAuth(t, c.Client(t), workloadUser, false)
		cfg := client.Config{JWTFile: jwtFile(t, platform.JWT(workload, time.Hour)), RequestTimeout: testTimeout}
		useEveryPackage(unsendable(forwarding(t)), t, newClient(t, c, cfg))
	})

	t.Run("join", func(t *testing.T) {
		via := cluster.Via{Endpoints: clustertest.Start(t, 1).Endpoints()}
		cfg := clustertest.Configs(t, clustertest.Config{Members: 2})[1]
		cfg.InitialCluster = nil
		joined := require.Must(cluster.Join(unsendable(stepContext(t)), cfg, via))(t)
		must(t, "close the new member", joined.Close())
	})
}

// Interceptors also see the requests whose failure a call would survive, such as watches.
func TestForwardedMetadataIsNeverSent(t *testing.T) {
	check := func(ctx context.Context, method string) {
		if hasBearer(ctx) {
			t.Errorf("%s: got the application's header, want it dropped", method)
		}
	}
	unary := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
		invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		check(ctx, method)
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		check(ctx, method)
		return open(ctx, desc, cc, method, opts...)
	}

	members := clustertest.Start(t, 1)
	c := locktest.NewClient(t, client.Config{
		Endpoints: slices.Repeat(members.Endpoints(), 2), // so that the client compares their clusters
		DialOptions: []grpc.DialOption{
			grpc.WithChainUnaryInterceptor(unary),
			grpc.WithChainStreamInterceptor(stream),
			grpcfault.RefuseStream(), // any request may be sent as a call, and only then has metadata of its own
		},
		RequestTimeout: testTimeout,
	})

	ctx := forwarding(t)
	useEveryPackage(ctx, t, c)
	must(t, "read the revision", errOf(snapshot.Revision(ctx, c.Etcd())))
	must(t, "take a snapshot", snapshot.Stream(ctx, c.Etcd(), io.Discard))

	must(t, "lock", errOf(c.Lock(ctx, "orders/full")))
	holders := require.Must(c.Holders(ctx, "orders/full"))(t)
	members.SetFull(t, true)
	must(t, "break a lock in a full store", c.Break(ctx, holders[0], ""))
	members.SetFull(t, false)
}

// useEveryPackage makes calls of each kind with a context from forwarding, and checks that callbacks get its header.
func useEveryPackage(ctx context.Context, t *testing.T, c *client.Client) {
	core.Of(c).Conn.SetHedging(false)
	wantHeader := func(ctx context.Context, callback string) {
		if !hasBearer(ctx) {
			t.Errorf("the callback of %s: got no header, want the application's", callback)
		}
	}

	const name = "orders/a"
	session := require.Must(c.NewSession(ctx, time.Minute))(t)
	first := require.Must(session.Lock(ctx, name))(t)
	must(t, "check", c.Check(ctx, first.Sequencer()))
	waiter := locktest.GoCall(func() error {
		return c.Do(ctx, name, func(ctx context.Context, l *client.Lock) error {
			wantHeader(ctx, "Do")
			return errOf(l.KV().Put(ctx, "key", []byte("value")))
		})
	})
	awaitWaiter(t, c, name)
	must(t, "unlock", first.Unlock(ctx))
	must(t, "wait for the lock", locktest.Await(t, waiter, "the waiter"))

	must(t, "update", c.Update(ctx, name, func(ctx context.Context, tx kv.Tx) error {
		wantHeader(ctx, "Update")
		return tx.Put("copy", require.Must(tx.Get("key"))(t))
	}))
	must(t, "peek", errOf(c.Peek(ctx, name, "copy")))

	held := require.Must(hold.Acquire(ctx, c, hold.Request{Name: name, TTL: time.Minute, Wait: testTimeout}))(t)
	must(t, "renew a hold", errOf(hold.Renew(ctx, c, held.Sequencer, time.Hour)))
	store := require.Must(c.KV(held.Sequencer))(t)
	must(t, "write with a sequencer", errOf(store.Put(ctx, "key", nil)))
	must(t, "release a hold", hold.Release(ctx, c, held.Sequencer))

	must(t, "lock", errOf(c.Lock(ctx, name)))
	for holders, err := range c.WatchHolders(ctx, name) {
		must(t, "watch the holders", err)
		if len(holders) == 0 {
			break
		}
		must(t, "break", c.Break(ctx, holders[0], ""))
	}

	job := recipe.Job{Name: "orders/job", Every: time.Hour}
	must(t, "run a job", errOf(recipe.Once(ctx, c, job, func(ctx context.Context, _ *client.Lock, _ time.Time) error {
		wantHeader(ctx, "Once")
		return nil
	})))

	query := history.Query{Name: name}
	must(t, "read the history", errOf(history.Read(ctx, c, query)))
	for event, err := range history.Follow(ctx, c, query) {
		must(t, "follow the history", err)
		if event.Kind == history.Progress {
			break
		}
	}
}
