package recorder_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	wire "github.com/fencelock/fencelock/internal/wire/history"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

func startCluster(t *testing.T, members int, edit func(*cluster.Config)) *clustertest.Cluster {
	t.Parallel()
	return clustertest.StartConfig(t, clustertest.Config{Members: members, Edit: func(_ int, cfg *cluster.Config) {
		if edit != nil {
			edit(cfg)
		}
	}})
}

func newClient(t *testing.T, cfg client.Config, endpoints ...string) *client.Client {
	t.Helper()
	cfg.Endpoints = endpoints
	cfg.TTL = 10 * time.Minute
	cfg.RequestTimeout = time.Minute
	c, err := client.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func mustHold(t *testing.T, c *client.Client, name, owner string) remote.Hold {
	t.Helper()
	return require.Must(remote.Acquire(t.Context(), core.Of(c), remote.Request{
		Name:     name,
		Claimant: keys.Claimant{Owner: owner},
		TTL:      time.Hour,
	}))(t)
}

// describe returns holders and events, as in "held a ann; released a ann", and then the kinds of the gaps.
func describe(h history.Result) string {
	var parts []string
	for _, e := range slices.Concat(h.Holders, h.Events) {
		words := []string{string(e.Kind), e.Lock, e.Owner, e.User, e.By, e.Reason}
		if e.Mode != "exclusive" {
			words = append(words, string(e.Mode))
		}
		if e.Waiting {
			words = append(words, "waiting")
		}
		parts = append(parts, strings.Join(strings.Fields(strings.Join(words, " ")), " "))
	}

	for _, gap := range h.Gaps {
		if gap.From.IsZero() {
			parts = append(parts, "no record before")
		} else {
			parts = append(parts, "gap")
		}
	}
	return strings.Join(parts, "; ")
}

// awaitHistory reads the history until [describe] turns it into want. A slow member's answer may lack the newest events.
func awaitHistory(t *testing.T, c *client.Client, q history.Query, want ...string) history.Result {
	t.Helper()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(time.Minute); ; <-ticker.C {
		h, err := history.Read(t.Context(), c, q)
		if err == nil && describe(h) == strings.Join(want, "; ") {
			return h
		}
		if time.Now().After(deadline) {
			t.Fatalf("%+v:\ngot  %s (%v)\nwant %s", q, describe(h), err, strings.Join(want, "; "))
		}
	}
}

// moment returns a time that is at least a millisecond after every earlier event, and before every later one.
func moment() time.Time {
	<-time.After(2 * time.Millisecond)
	defer func() { <-time.After(2 * time.Millisecond) }()
	return time.Now()
}

func at(t time.Time) history.Query { return history.Query{Since: t, Until: t} }

func awaitWaiter(t *testing.T, c *client.Client, name string) client.Claim {
	t.Helper()
	var info client.LockInfo
	require.Eventually(t, time.Minute, 10*time.Millisecond, "a waiter", func() bool {
		info = require.Must(c.Inspect(t.Context(), name))(t)
		return len(info.Waiters) > 0
	})
	return info.Waiters[0]
}

func TestKindsOfEvents(t *testing.T) {
	members := startCluster(t, 1, nil)
	ctx := t.Context()
	c, etcd := newClient(t, client.Config{Owner: "ann"}, members.Endpoints()...), members.Client(t)
	want := func(name string, events ...string) {
		t.Helper()
		awaitHistory(t, c, history.Query{Name: name}, events...)
	}

	require.NoError(t, require.Must(c.Lock(ctx, "unlocked"))(t).Unlock(ctx))
	want("unlocked", "acquired unlocked ann", "released unlocked ann")

	// These revoke their leases, which does not count as an expiry.
	session := require.Must(c.NewSession(ctx, time.Minute))(t)
	require.Must(session.Lock(ctx, "closed"))(t)
	require.NoError(t, session.Close())
	want("closed", "acquired closed ann", "released closed ann")

	moved := require.Must(remote.Renew(ctx, core.Of(c), mustHold(t, c, "hold", "bob").ID, 2*time.Hour))(t)
	require.NoError(t, remote.Release(ctx, core.Of(c), moved.ID))
	want("hold", "acquired hold bob", "released hold bob")

	opened, _, err := remote.OpenSession(ctx, core.Of(c), "", "", time.Hour)
	require.NoError(t, err)
	require.Must(remote.Acquire(ctx, core.Of(c), remote.Request{Name: "http", Session: opened, Number: 1}))(t)
	require.NoError(t, remote.CloseSession(ctx, core.Of(c), opened))
	want("http", "acquired http ann", "released http ann")

	explained := require.Must(remote.Acquire(ctx, core.Of(c), remote.Request{
		Name:     "why",
		TTL:      time.Hour,
		Claimant: keys.Claimant{Reason: "migration"},
	}))(t)
	require.NoError(t, remote.Release(ctx, core.Of(c), explained.ID))
	want("why", "acquired why ann migration", "released why ann")

	expiring := mustHold(t, c, "expired", "bob")
	require.Must(etcd.Revoke(ctx, clientv3.LeaseID(require.Must(c.Inspect(ctx, "expired"))(t).Holders[0].Lease)))(t)
	mustHold(t, c, "expired", "cy")
	if _, err := require.Must(c.KV(expiring.Sequencer))(t).Put(ctx, "key", nil); !errors.Is(err, client.ErrStale) {
		t.Fatalf("got %v, want a refusal", err)
	}
	want("expired", "acquired expired bob", "expired expired bob", "acquired expired cy", "refused expired bob")

	holder := mustHold(t, c, "broken", "bob")
	waiting, giveUp := context.WithCancel(ctx)
	defer giveUp()
	gaveUp := make(chan error, 1)
	go func() {
		_, err := remote.Acquire(waiting, core.Of(c), remote.Request{
			Name:     "broken",
			Claimant: keys.Claimant{Owner: "cy"},
			TTL:      time.Hour,
			Wait:     time.Hour,
		})
		gaveUp <- err
	}()
	require.NoError(t, c.Break(ctx, client.Claim{Lock: "broken", Token: awaitWaiter(t, c, "broken").Token}, "next"))
	giveUp()
	<-gaveUp
	require.NoError(t, c.Break(ctx, client.Claim{Lock: "broken", Token: holder.Token}, "hangs"))
	want("broken", "acquired broken bob", "broken broken cy ann next waiting", "broken broken bob ann hangs")

	mustHold(t, c, "deleted", "bob")
	require.Must(etcd.Delete(ctx, "fencelock/lock/deleted/@/", clientv3.WithPrefix()))(t)
	want("deleted", "acquired deleted bob", "ended deleted bob")

	recipe := require.Must(concurrency.NewSession(etcd, concurrency.WithTTL(600)))(t)
	defer recipe.Close()
	mutex := concurrency.NewMutex(recipe, "fencelock/lock/recipe/@")
	require.NoError(t, mutex.Lock(ctx))
	require.NoError(t, mutex.Unlock(ctx))
	want("recipe", "acquired recipe", "ended recipe")

	for _, owner := range []string{"bob", "cy"} {
		require.Must(remote.Acquire(ctx, core.Of(c), remote.Request{
			Name:     "both",
			Claimant: keys.Claimant{Owner: owner},
			TTL:      time.Hour,
			Mode:     keys.Shared,
		}))(t)
		require.Must(remote.Acquire(ctx, core.Of(c), remote.Request{
			Name:     "both",
			Claimant: keys.Claimant{Owner: owner},
			TTL:      time.Hour,
			Mode:     keys.Permit,
			Permits:  2,
		}))(t)
	}
	want("both", "acquired both bob shared", "acquired both bob permit", "acquired both cy shared", "acquired both cy permit")

	other := newClient(t, client.Config{Namespace: "team/other"}, members.Endpoints()...)
	mustHold(t, other, "unlocked", "dee")
	awaitHistory(t, other, history.Query{}, "acquired unlocked dee")
	want("unlocked", "acquired unlocked ann", "released unlocked ann")

	full := mustHold(t, c, "full", "bob")
	members.SetFull(t, true)
	require.NoError(t, remote.Release(ctx, core.Of(c), full.ID))
	want("full", "acquired full bob", "ended full bob")
}

func TestRestartAndTornLine(t *testing.T) {
	members := startCluster(t, 1, nil)
	c := newClient(t, client.Config{}, members.Endpoints()...)
	awaitHistory(t, c, history.Query{})
	before := moment()
	first := mustHold(t, c, "a", "ann")
	awaitHistory(t, c, history.Query{}, "acquired a ann")
	second := mustHold(t, c, "b", "bob")
	awaitHistory(t, c, history.Query{}, "acquired a ann", "acquired b bob")

	members.Stop(0)
	files := require.Must(filepath.Glob(filepath.Join(members.Config(0).DataDir, "history", "*")))(t)
	text := require.File(t, files[len(files)-1])
	require.NoError(t, os.Truncate(files[len(files)-1], int64(strings.Index(text, `"bob"`))))
	members.Restart(0)

	require.NoError(t, remote.Release(t.Context(), core.Of(c), first.ID))
	h := awaitHistory(t, c, history.Query{}, "acquired a ann", "acquired b bob", "released a ann")
	if !h.Events[1].Late {
		t.Errorf("got %+v, want it to be late: it was recorded again after the restart", h.Events[1])
	}
	awaitHistory(t, c, at(before))

	// The time of that grant stays an upper bound, also in the next segment.
	members.Stop(0)
	members.Restart(0)
	holder := awaitHistory(t, c, at(moment()), "held b bob").Holders[0]
	since := moment()
	require.NoError(t, remote.Release(t.Context(), core.Of(c), second.ID))
	end := awaitHistory(t, c, history.Query{Since: since}, "held b bob", "released b bob").Events[0]
	if !holder.AcquiredLate || !end.AcquiredLate {
		t.Errorf("got %+v and %+v, want both to say that the grant was late", holder, end)
	}
}

func TestMembersFillEachOthersGaps(t *testing.T) {
	members := startCluster(t, 3, nil)
	c := newClient(t, client.Config{}, members.Endpoints()...)
	one := newClient(t, client.Config{}, members.Endpoint(0))
	first := mustHold(t, c, "a", "ann")
	awaitFile(t, members, 0, `"ann"`)

	members.Stop(0)
	require.NoError(t, remote.Release(t.Context(), core.Of(c), first.ID))
	second := mustHold(t, c, "a", "bob")
	awaitFile(t, members, 1, `"bob"`)
	awaitFile(t, members, 2, `"bob"`)
	during := moment()
	require.Must(members.MemberClient(t, 1).Compact(t.Context(), int64(second.Token)))(t)
	members.Restart(0)
	awaitFile(t, members, 0, `"bob"`)
	require.NoError(t, remote.Release(t.Context(), core.Of(c), second.ID))
	awaitFile(t, members, 0, `"released"`)

	// The client finds the members that are not among its endpoints.
	awaitHistory(t, one, history.Query{}, "acquired a ann", "released a ann", "acquired a bob", "released a bob")
	awaitHistory(t, one, at(during), "held a bob")

	// Alone, and without a quorum, the member says what it does not know: the time when it was stopped, and now.
	members.Kill(1)
	members.Kill(2)
	h := awaitHistory(t, one, history.Query{}, "acquired a ann", "held a bob", "released a bob", "gap", "gap")
	if gap := h.Gaps[0]; !slices.Equal(h.Unanswered, []string{"m1", "m2"}) || gap.From.After(during) || gap.To.Before(during) {
		t.Errorf("got no answer from %q and the gap %v, want m1 and m2, and %v in the gap", h.Unanswered, gap, during)
	}
	awaitHistory(t, one, at(during), "held a ann", "gap")
}

// awaitFile waits until a member's files contain a text.
func awaitFile(t *testing.T, members *clustertest.Cluster, i int, text string) {
	t.Helper()
	require.Eventually(t, time.Minute, 10*time.Millisecond, fmt.Sprintf("%s in the history of member %d", text, i), func() bool {
		files, _ := filepath.Glob(filepath.Join(members.Config(i).DataDir, "history", "*"))
		return slices.ContainsFunc(files, func(path string) bool {
			content, _ := os.ReadFile(path)
			return strings.Contains(string(content), text)
		})
	})
}

func TestLocksWorkWhileNothingCanBeWritten(t *testing.T) {
	members := startCluster(t, 1, func(cfg *cluster.Config) {
		require.NoError(t, os.MkdirAll(cfg.DataDir, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "history"), nil, 0o600))
	})
	c := newClient(t, client.Config{}, members.Endpoints()...)
	mustHold(t, c, "a", "ann")
	require.NoError(t, os.Remove(filepath.Join(members.Config(0).DataDir, "history")))
	awaitHistory(t, c, history.Query{}, "acquired a ann")
}

func TestNothingPrecedesTheTokenFloor(t *testing.T) {
	members := startCluster(t, 1, func(*cluster.Config) {})
	c := newClient(t, client.Config{}, members.Endpoints()...)
	mustHold(t, c, "a", "ann")
	awaitHistory(t, c, history.Query{}, "acquired a ann")
	members.Stop(0)
	members.Restart(0)
	awaitHistory(t, c, history.Query{}, "acquired a ann")
}

func TestSizeLimitAndPages(t *testing.T) {
	const size = 64 << 10
	members := startCluster(t, 1, func(cfg *cluster.Config) { cfg.History.Size = size })
	c := newClient(t, client.Config{}, members.Endpoints()...)
	mustHold(t, c, "old", "ann")
	granted := awaitHistory(t, c, history.Query{}, "acquired old ann").Events[0].Time
	for i := range 50 {
		name := fmt.Sprint("busy/", i)
		require.NoError(t, remote.Release(t.Context(), core.Of(c), mustHold(t, c, name, strings.Repeat("x", 1000)).ID))
		awaitFile(t, members, 0, `"released","lock":"`+name+`"`) // a segment ends only between two polls
	}

	// The grant has been evicted, but every segment begins with a list of the holders.
	awaitHistory(t, c, history.Query{Name: "old"}, "held old ann", "no record before")
	var used int64
	for _, entry := range require.Must(os.ReadDir(filepath.Join(members.Config(0).DataDir, "history")))(t) {
		if info, err := entry.Info(); err == nil {
			used += info.Size()
		}
	}
	if used < size/2 || used > size+size/4 {
		t.Errorf("got %d bytes of history, want about %d", used, size)
	}

	members.Stop(0) // the same files answer all requests from here on
	members.Restart(0)
	if h := awaitHistory(t, c, at(moment()), "held old ann"); !h.Holders[0].Acquired.Equal(granted) {
		t.Errorf("got the grant at %v, want %v", h.Holders[0].Acquired, granted)
	}

	q := history.Query{Prefix: "busy/"}
	whole := require.Must(history.Read(t.Context(), c, q))(t).Events
	wantFiltered(t, c, q, whole)

	var paged []history.Event
	for q.Limit = 7; ; {
		page := require.Must(history.Read(t.Context(), c, q))(t)
		paged = slices.Concat(page.Events, paged)
		q.Cursor = page.Next
		if q.Cursor == "" {
			break
		}
		// The first page may end with a gap.
		if len(page.Events) != q.Limit || (len(paged) > q.Limit && len(page.Gaps) > 0) {
			t.Fatalf("got %d events and the gaps %v, want %d and none", len(page.Events), page.Gaps, q.Limit)
		}
	}
	if len(whole) < 20 || !slices.EqualFunc(paged, whole, func(a, b history.Event) bool { return a.Revision == b.Revision }) {
		t.Errorf("got %d events in pages, and %d at once; want the same ones, and at least 20", len(paged), len(whole))
	}
}

func TestRights(t *testing.T) {
	members := startCluster(t, 1, nil)
	ctx := t.Context()
	nobody := newClient(t, client.Config{}, members.Endpoints()...)
	for _, name := range []string{"ann", "ann/a", "bob/b"} {
		mustHold(t, nobody, name, "x")
	}

	operator := admin.New(admin.Config{Etcd: members.Client(t), Timeout: time.Minute})
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	password := func() (string, error) { return "secret", nil }
	require.NoError(t, operator.Grant(ctx, "ann", require.Must(keys.NewSpace(""))(t), "ann/", admin.ReadOnly, password))
	require.NoError(t, operator.EnableAuth(ctx))

	ann := newClient(t, client.Config{Username: "ann", Password: "secret"}, members.Endpoints()...)
	awaitHistory(t, ann, history.Query{Prefix: "ann/"}, "acquired ann/a x")
	awaitHistory(t, ann, history.Query{Name: "ann/a"}, "acquired ann/a x")
	for _, q := range []history.Query{{}, {Prefix: "ann"}, {Name: "ann"}, {Prefix: "bob/"}, {Name: "bob/b"}} {
		if _, err := history.Read(ctx, ann, q); !errors.Is(err, rpctypes.ErrPermissionDenied) {
			t.Errorf("%+v: got %v, want a refusal", q, err)
		}
	}

	if _, err := history.Read(ctx, nobody, history.Query{}); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("without a login: got %v, want a refusal", err)
	}

	root := newClient(t, client.Config{Username: "root", Password: "secret"}, members.Endpoints()...)
	awaitHistory(t, root, history.Query{Kinds: []history.Kind{history.Acquired}}, "acquired ann x", "acquired ann/a x", "acquired bob/b x")
}

func TestHungMemberIsLeftOut(t *testing.T) {
	t.Parallel()
	var proxy *netfault.Proxy
	members := clustertest.StartConfig(t, clustertest.Config{Edit: func(i int, cfg *cluster.Config) {
		if i == 2 {
			proxy = netfault.New(t, cfg.ListenClient[0])
			cfg.AdvertiseClient = []string{proxy.Addr()}
		}
	}})
	c := newClient(t, client.Config{}, members.Endpoint(0))
	mustHold(t, c, "a", "ann")

	proxy.Stall()
	began := time.Now()
	h := awaitHistory(t, c, history.Query{}, "acquired a ann")
	if took := time.Since(began); !slices.Contains(h.Unanswered, "m2") || took >= time.Minute {
		t.Errorf("got no answer from %q after %v, want m2 among them before the request timeout", h.Unanswered, took)
	}
}

func TestBriefResultHasHoldersOnlyIfItIsWhole(t *testing.T) {
	c := newClient(t, client.Config{}, startCluster(t, 1, nil).Endpoint(0))
	mustHold(t, c, "a", "ann")
	awaitHistory(t, c, history.Query{}, "acquired a ann")
	since := moment()
	mustHold(t, c, "b", "bob")
	mustHold(t, c, "c", "cy")

	awaitHistory(t, c, history.Query{Since: since, Limit: 1}, "held a ann", "held b bob", "acquired c cy")
	if h := awaitHistory(t, c, history.Query{Since: since, Limit: 1, Brief: true}, "acquired c cy"); !h.MoreHolders || h.Next == "" {
		t.Errorf("got MoreHolders %v and the cursor %q, want both set", h.MoreHolders, h.Next)
	}
	if h := awaitHistory(t, c, history.Query{Since: since, Limit: 2, Brief: true},
		"held a ann", "acquired b bob", "acquired c cy"); h.MoreHolders {
		t.Error("got MoreHolders, want a complete list")
	}
}

// wantFiltered reads only the grants of a query, in small pages, and compares them with all of its events.
func wantFiltered(t *testing.T, c *client.Client, q history.Query, all []history.Event) {
	t.Helper()
	q.Kinds, q.Limit = []history.Kind{history.Acquired}, 7
	var got []history.Event
	for {
		page := require.Must(history.Read(t.Context(), c, q))(t)
		if len(page.Holders) > 0 || (page.Next != "" && len(page.Events) != q.Limit) {
			t.Fatalf("got %d holders and %d events, want none and %d", len(page.Holders), len(page.Events), q.Limit)
		}
		got = slices.Concat(page.Events, got)
		q.Cursor = page.Next
		if q.Cursor == "" {
			break
		}
	}

	want := slices.DeleteFunc(slices.Clone(all), func(e history.Event) bool { return e.Kind != history.Acquired })
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got the grants %v, want %v", got, want)
	}
}

// A request that cannot read the files gives its turn back, so the next one gets the same error instead of waiting.
func TestFailedReadsKeepNoTurn(t *testing.T) {
	members := startCluster(t, 1, nil)
	c := newClient(t, client.Config{}, members.Endpoints()...)
	past := time.Now()
	mustHold(t, c, "a", "ann")
	awaitHistory(t, c, history.Query{}, "acquired a ann")

	// The recorder may create the directory again between these two steps.
	dir := filepath.Join(members.Config(0).DataDir, "history")
	require.Eventually(t, require.Timeout, time.Millisecond, "a file has replaced the directory", func() bool {
		return os.RemoveAll(dir) == nil && os.WriteFile(dir, nil, 0o600) == nil
	})

	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	cc := members.Client(t).ActiveConnection()
	for method, request := range map[string]any{
		wire.Method:     wire.Request{Until: past},
		wire.TailMethod: wire.TailRequest{From: wire.Position{Revision: 1}},
	} {
		text := wrapperspb.Bytes(require.Must(json.Marshal(request))(t))
		for i := range 2 {
			err := cc.Invoke(ctx, "/"+wire.Service+"/"+method, text, new(wrapperspb.BytesValue))
			if status.Code(err) != codes.Aborted {
				t.Fatalf("%s, request %d: got %v, want that the files cannot be read", method, i+1, err)
			}
		}
	}
}
