//go:build long && unix

package cli

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// duplicator is a gRPC proxy that sends every unary request twice. The caller gets the answer
// to the first copy or, if overtaken is set, to the second. Each write is sent yet again
// after the next write, and on every call of replay.
//
// The proxy needs no schema: it carries each message as the unknown fields of an empty one.
type duplicator struct {
	member    *grpc.ClientConn
	overtaken bool

	mu     sync.Mutex
	writes []rpc
}

type rpc struct {
	method  string
	request *emptypb.Empty
}

// listen serves until the test ends, and returns the address.
func (d *duplicator) listen(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(d.serve), grpc.WaitForHandlers(true))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func (d *duplicator) serve(_ any, caller grpc.ServerStream) error {
	ctx := caller.Context()
	method, _ := grpc.Method(ctx)
	if name := path.Base(method); name == "Watch" || name == "LeaseKeepAlive" {
		return d.forward(method, caller)
	}

	r := rpc{method, &emptypb.Empty{}}
	if err := caller.RecvMsg(r.request); err != nil {
		return err
	}

	answer, err := d.send(ctx, r)
	second, secondErr := d.send(ctx, r)
	if d.overtaken {
		answer, err = second, secondErr
	}

	for _, previous := range d.record(r) {
		_, _ = d.send(ctx, previous)
	}

	if err != nil {
		return err
	}
	return caller.SendMsg(answer)
}

// record remembers r if it is a new write, and then returns the previous write, if any.
func (d *duplicator) record(r rpc) []rpc {
	d.mu.Lock()
	defer d.mu.Unlock()
	known := slices.ContainsFunc(d.writes, func(w rpc) bool { return w.method == r.method && proto.Equal(w.request, r.request) })
	if known || slices.Contains([]string{"Range", "Status", "LeaseTimeToLive"}, path.Base(r.method)) {
		return nil
	}

	previous := slices.Clone(d.writes[max(len(d.writes)-1, 0):])
	d.writes = append(d.writes, r)
	return previous
}

// replay sends all recorded writes again, in order.
func (d *duplicator) replay(ctx context.Context) {
	d.mu.Lock()
	writes := slices.Clone(d.writes)
	d.mu.Unlock()
	for _, r := range writes {
		_, _ = d.send(ctx, r)
	}
}

func (d *duplicator) send(ctx context.Context, r rpc) (*emptypb.Empty, error) {
	answer := &emptypb.Empty{}
	return answer, d.member.Invoke(ctx, r.method, r.request, answer)
}

// forward passes a stream on as it is.
func (d *duplicator) forward(method string, caller grpc.ServerStream) error {
	member, err := d.member.NewStream(caller.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	go func() { _ = copyMessages(member.SendMsg, caller.RecvMsg) }() // ends with the stream
	return copyMessages(caller.SendMsg, member.RecvMsg)
}

func copyMessages(send, receive func(any) error) error {
	for {
		message := &emptypb.Empty{}
		if err := receive(message); err != nil {
			return err
		}
		if err := send(message); err != nil {
			return err
		}
	}
}

// duplicated is a namespace of a cluster, used through a duplicator.
type duplicated struct {
	*testing.T
	ctx       context.Context
	proxy     *duplicator
	namespace string
	direct    *clientv3.Client

	cli    clitest.Caller
	client *client.Client
	api    *gateway.API
}

// state returns a summary of the claims, limits and records. It also returns their revisions and
// those of the fences, which a duplicate must not change either.
func (d duplicated) state() (summary string, revisions map[string]int64) {
	d.Helper()
	found, err := d.direct.Get(d.ctx, d.namespace, clientv3.WithPrefix())
	require.NoError(d, err)

	var parts []string
	revisions = map[string]int64{}
	for _, kv := range found.Kvs {
		key := strings.TrimPrefix(string(kv.Key), d.namespace)
		name, rest, inQueue := strings.Cut(key, "/@/")
		switch {
		case strings.Contains(key, "/@seal/"), rest == "refused", rest == "turn":
			continue
		case rest == keys.RunKey:
			run, err := keys.ParseRun(kv.Value)
			require.NoError(d, err)
			parts = append(parts, key+"="+string(run.Outcome))
		case strings.HasPrefix(key, "kv/"), strings.HasSuffix(key, "/@limit"):
			parts = append(parts, key+"="+string(kv.Value))
		case inQueue && !strings.HasPrefix(key, "fence/"):
			lease, err := d.direct.TimeToLive(d.ctx, clientv3.LeaseID(kv.Lease))
			require.NoError(d, err)
			parts = append(parts, fmt.Sprintf("%s:%ds", name, lease.GrantedTTL))
		}
		revisions[key] = kv.ModRevision
	}

	slices.Sort(parts)
	return strings.Join(parts, " "), revisions
}

// Want checks the state, and that it stays the same when all earlier writes are replayed.
func (d duplicated) Want(want string) {
	d.Helper()
	got, before := d.state()
	if got != want {
		d.Fatalf("state %q, want %q", got, want)
	}

	d.proxy.replay(d.ctx)
	if got, after := d.state(); !maps.Equal(before, after) {
		d.Fatalf("after late duplicates: state %q at revisions %v, want %q at %v", got, after, want, before)
	}
}

// Run runs a command that must succeed, and returns its output.
func (d duplicated) Run(args ...string) string {
	d.Helper()
	return strings.TrimSpace(d.cli.Run(args...).Want(d.T, app.ExitOK).Stdout)
}

// http sends "METHOD /path" to the HTTP API, and returns the sequencer in the response.
func (d duplicated) http(status int, request, sequencer, body string) string {
	d.Helper()
	return d.httpWithHeader(status, request, http.Header{"Fencing-Token": {sequencer}}, body).Get("Fencing-Token")
}

// httpWithHeader is like http, but takes and returns whole headers.
func (d duplicated) httpWithHeader(status int, request string, header http.Header, body string) http.Header {
	d.Helper()
	method, target, _ := strings.Cut(request, " ")
	r := httptest.NewRequestWithContext(d.ctx, method, "http://localhost"+target, strings.NewReader(body))
	w := httptest.NewRecorder()
	r.Header = header
	d.api.ServeHTTP(w, r)

	if w.Code != status {
		d.Fatalf("%s: got %d, want %d: %s", request, w.Code, status, w.Body)
	}
	return w.Header()
}

// breakClaim breaks a claim. If a proxy's duplicate overtakes the request, Break finds its own record.
func (d duplicated) breakClaim(claim keys.Claim) {
	d.Helper()
	d.cli.Run("break", claim.Lock, "--token", claim.Token.String()).Want(d.T, app.ExitOK)
}

func (d duplicated) inspect(name string) inspect.Queue {
	d.Helper()
	return clitest.Inspect(d.T, d.client, name)
}

// Every operation has the same result if each of its requests is duplicated, whichever of
// the two is answered, and however late the other one lands.
func TestDuplicatesAreHarmless(t *testing.T) {
	cluster := clustertest.Start(t, 1)
	member, err := grpc.NewClient(cluster.Endpoint(0), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer member.Close()

	for name, operations := range map[string]func(duplicated){
		"hold":      duplicateHold,
		"http":      duplicateHTTP,
		"remote":    duplicateRemoteSession,
		"break":     duplicateBreak,
		"once":      duplicateOnce,
		"semaphore": duplicateSemaphore,
		"session":   duplicateSession,
		"records":   duplicateRecords,
	} {
		for order, overtaken := range map[string]bool{"answered-first": true, "landing-last": false} {
			t.Run(name+"/"+order, func(t *testing.T) {
				d := duplicated{T: t, ctx: clitest.Context(t), namespace: name + "-" + order + "/", direct: cluster.Client(t)}
				d.proxy = &duplicator{member: member, overtaken: overtaken}
				cfg := client.Config{Endpoints: []string{d.proxy.listen(t)}, Namespace: d.namespace}
				d.cli = clitest.At(cfg.Endpoints...).With("FENCELOCK_CLIENT_NAMESPACE=" + d.namespace)
				d.client, err = client.New(cfg)
				require.NoError(t, err)
				defer d.client.Close()
				d.api, err = gateway.New(gateway.Config{Client: cfg})
				require.NoError(t, err)
				defer d.api.Close()

				operations(d)
			})
		}
	}
}

func duplicateHold(d duplicated) {
	seq := d.Run("acquire", "a", "--ttl", "2h", "--reason", "x")
	d.Want("lock/a:7200s")

	d.Run("renew", seq, "--ttl", "30m")
	d.Want("lock/a:1800s")
	d.Run("renew", seq, "--ttl", "2h")
	d.Run("renew", seq)
	d.Run("check", seq)
	d.Want("lock/a:7200s")

	d.Run("release", seq)
	d.Want("")
}

func duplicateHTTP(d duplicated) {
	seq := d.http(200, "POST /v1/locks/a?session=hold-one&ttl=60", "", "")
	d.http(423, "POST /v1/locks/a?session=hold-two&wait=1&ttl=50", "", "")
	d.http(423, "POST /v1/locks/a?session=hold-three&wait=1&ttl=40", "", "")
	d.Want("lock/a:40s lock/a:50s lock/a:60s")

	d.http(204, "DELETE /v1/locks/a?session=hold-three", "", "")
	d.http(204, "DELETE /v1/locks/a", seq, "")
	seq = d.http(200, "POST /v1/locks/a?session=hold-two&ttl=50&wait=30", "", "")
	d.http(200, "PUT /v1/locks/a?ttl=120", seq, "")
	header := http.Header{"Fencing-Token": {seq}, "Renewal-Number": {"1"}}
	d.httpWithHeader(200, "PUT /v1/locks/a?ttl=90", header, "")
	header["Fence-Revision"] = d.httpWithHeader(404, "GET /v1/kv/a?key=k", header, "").Values("Fence-Revision")
	header["Fence-Revision"] = d.httpWithHeader(204, "PUT /v1/kv/a?key=k", header, "1").Values("Fence-Revision")
	d.Want("kv/a/@/k=1 lock/a:90s")

	d.httpWithHeader(204, "DELETE /v1/kv/a?key=k", header, "")
	d.http(204, "DELETE /v1/locks/a", seq, "")
	d.Want("")
}

func duplicateRemoteSession(d duplicated) {
	session, _, err := remote.OpenSession(d.ctx, core.Of(d.client), "", "", time.Minute)
	require.NoError(d, err)
	request := "/v1/locks/a?session=" + session.ID + "&request="

	seq := d.http(200, "POST "+request+"1", "", "")
	d.http(423, "POST "+request+"2", "", "")
	d.Want("lock/a:60s")
	d.http(423, "POST "+request+"129&wait=1", "", "")
	d.Want("lock/a:60s lock/a:60s")

	d.http(204, "DELETE "+request+"129", "", "")
	d.http(204, "DELETE "+request+"1", seq, "")
	d.Want("")

	d.http(200, "POST "+request+"257&shared=true", "", "")
	d.http(200, "POST "+request+"3&shared=true", "", "")
	d.http(200, "PUT /v1/sessions/"+session.ID, "", "")
	d.Want("lock/a:60s lock/a:60s")

	d.http(204, "DELETE /v1/sessions/"+session.ID, "", "")
	d.Want("")
}

func duplicateBreak(d duplicated) {
	d.http(200, "POST /v1/locks/a?ttl=60", "", "")
	d.http(423, "POST /v1/locks/a?session=hold-waiter&wait=1&ttl=50", "", "")

	d.breakClaim(d.inspect("a").Waiters[0])
	d.Want("lock/a:60s")
	d.breakClaim(d.inspect("a").Holders[0])
	d.Want("")

	d.http(200, "POST /v1/locks/a?session=hold-waiter&ttl=40", "", "")
	d.Want("lock/a:40s")
}

func duplicateOnce(d duplicated) {
	once := []string{"once", "a", "--namespace", d.namespace, "--tick", "2026-01-01T00:00:00Z", "--", "sh", "-c"}
	endpoint := d.client.Etcd().Endpoints()[0]
	clitest.Start(d.T, endpoint, append(once, "exit 7")...).Wait(7)
	d.Want("kv/a/@/@run=failed")

	job := clitest.Start(d.T, endpoint, append(once, "trap 'exit 0' USR1; echo runs; while :; do sleep 1; done")...)
	job.Line()
	d.Want("kv/a/@/@run=running lock/a:15s")
	job.Stop(syscall.SIGUSR1, app.ExitOK)
	d.Want("kv/a/@/@run=succeeded")

	seq := d.http(200, "POST /v1/locks/a?ttl=60", "", "")
	d.http(200, "POST /v1/runs/a?tick=2026-01-02T00:00:00Z&at_most_once=true", seq, "")
	d.Want("kv/a/@/@run=running lock/a:60s")
	d.http(200, "PUT /v1/runs/a?outcome=failed", seq, "")
	d.Want("kv/a/@/@run=failed lock/a:60s")
}

func duplicateSemaphore(d duplicated) {
	d.http(204, "DELETE /v1/locks/s", d.http(200, "POST /v1/locks/s?limit=3&ttl=60", "", ""), "")
	permit, err := d.client.Semaphore("s", 2).Acquire(d.ctx, client.Options{})
	require.NoError(d, err)
	seq := d.http(200, "POST /v1/locks/s?limit=2&ttl=60", "", "")
	d.http(423, "POST /v1/locks/s?limit=2", "", "")
	d.Want("semaphore/s/@limit=2 semaphore/s:15s semaphore/s:60s")

	require.NoError(d, permit.Unlock(d.ctx))
	d.http(204, "DELETE /v1/locks/s", seq, "")
	d.Want("semaphore/s/@limit=2")
}

func duplicateSession(d duplicated) {
	lock, err := d.client.TryLock(d.ctx, "a")
	require.NoError(d, err)
	shared, err := d.client.AcquireShared(d.ctx, "b", client.Options{})
	require.NoError(d, err)
	all, err := d.client.AcquireAll(d.ctx, []string{"c", "d"}, client.Options{})
	require.NoError(d, err)
	d.Want("lock/a:15s lock/b:15s lock/c:15s lock/d:15s")

	require.NoError(d, lock.Unlock(d.ctx))
	require.NoError(d, shared.Unlock(d.ctx))
	require.NoError(d, all.Unlock(d.ctx))
	d.Want("")

	_, err = d.client.Acquire(d.ctx, "a", client.Options{Value: []byte("me"), Labels: keys.Election.Labels()})
	require.NoError(d, err)
	d.Want("lock/a:15s")

	require.NoError(d, d.client.Close())
	d.Want("")
}

func duplicateRecords(d duplicated) {
	for range 2 {
		require.NoError(d, d.client.Update(d.ctx, "a", func(_ context.Context, tx kv.Tx) error {
			value, err := tx.Get("updates")
			if err != nil {
				return err
			}
			return tx.Put("updates", append(value, 'x'))
		}))
	}

	lock := clitest.Lock(d.T, d.client, "a")
	seq := lock.Sequencer().String()
	d.Run("kv", "put", "a", "k", "delegated", "--sequencer", seq)
	d.Run("kv", "del", "a", "k", "--sequencer", seq)
	_, err := lock.KV().Put(d.ctx, "k", []byte("first"))
	require.NoError(d, err)
	d.Want("kv/a/@/k=first kv/a/@/updates=xx lock/a:15s")

	d.Run("kv", "put", "a", "k", "second", "--sequencer", seq)
	require.NoError(d, lock.Unlock(d.ctx))
	d.cli.Run("kv", "put", "a", "k", "late", "--sequencer", seq).Want(d.T, app.ExitRefused)
	d.Want("kv/a/@/k=second kv/a/@/updates=xx")
}

// A purge that was refused, or has succeeded, deletes nothing that is written afterwards.
func TestDuplicatesOfAPurge(t *testing.T) {
	members := clustertest.Start(t, 1)
	ctx, locks := clitest.Context(t), clitest.NewClient(t, members.Endpoints())
	proxy := &duplicator{member: members.Client(t).ActiveConnection()}
	proxied := clitest.At(proxy.listen(t))

	require.NoError(t, clitest.PutRecord(t, locks, "a", 1))
	held := clitest.Lock(t, locks, "a")
	proxied.Run("store", "purge", "a", "-y").Want(t, app.ExitFailure, "in use")
	require.NoError(t, held.Unlock(ctx))
	require.NoError(t, clitest.PutRecord(t, locks, "a", 2))

	permit, err := locks.Semaphore("s", 1).Acquire(ctx, client.Options{})
	require.NoError(t, err)
	proxied.Run("store", "purge", "s", "-y").Want(t, app.ExitFailure, "in use")
	require.NoError(t, permit.Unlock(ctx))
	permit, err = locks.Semaphore("s", 2).Acquire(ctx, client.Options{})
	require.NoError(t, err)
	require.NoError(t, permit.Unlock(ctx))

	clitest.Lock(t, clitest.NewClient(t, members.Endpoints()), "b")
	proxied.Run("store", "purge", "b", "--force", "-y").Want(t, app.ExitOK)
	require.NoError(t, clitest.PutRecord(t, locks, "b", 1))

	proxy.replay(ctx)
	for _, key := range []string{"fencelock/kv/a/@/k", "fencelock/kv/b/@/k", "fencelock/semaphore/s/@limit"} {
		if found, err := locks.Etcd().Get(ctx, key); err != nil || found.Count != 1 {
			t.Errorf("%s: got %v, %v after the duplicates, want it kept", key, found, err)
		}
	}
}
