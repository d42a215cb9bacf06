package console

import (
	"context"
	"fmt"
	"html"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

func putRecord(t *testing.T, etcd *clientv3.Client, name, key, value string) {
	t.Helper()
	space := require.Must(keys.NewSpace(""))(t)
	require.NoError(t, require.ErrOf(etcd.Put(t.Context(), space.Record(name, key), value)))
}

func wantNoText(t *testing.T, page string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if strings.Contains(page, text) {
			t.Errorf("got a page with %q, want none: %s", text, page)
		}
	}
}

// Nobody has ever held these locks.
func TestRecords(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	for i := range 12 {
		putRecord(t, etcd, "a", fmt.Sprintf("key-%02d", i), fmt.Sprintf("secret-%02d", i))
		putRecord(t, etcd, "digits", fmt.Sprint(i), "") // these sort before the record of the last run
	}
	for _, name := range []string{"a", "digits", "job"} {
		putRecord(t, etcd, name, keys.RunKey, "secret-run")
	}
	putRecord(t, etcd, "a/child", "child-key", "secret-child")
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	page := awaitPage(t, c, "/lock?name=a&record=key-03", "<code>secret-03</code>")
	wantNoText(t, page, "secret-02", "secret-04")
	page = awaitPage(t, c, "/lock?name=a&record=key-11", "<code>secret-11</code>")
	wantNoText(t, page, "secret-03", "key-10")

	for _, want := range []string{"is free", "The first 10 of 12,", "key-09", "9 bytes", "fencelock kv list a --peek"} {
		wantNoText(t, awaitPage(t, c, "/lock?name=a", want), "secret", "key-10", keys.RunKey, "child-key")
	}
	if shared := fmt.Sprint(c.cacheFor([]string{""}).records); strings.Contains(shared, "secret") {
		t.Errorf("got the cache %s, want no value in it", shared)
	}

	awaitPage(t, c, "/lock?name=digits", "The first 10 of 12,")
	awaitPage(t, c, "/lock?name=digits&record=1", "<code>&#34;&#34;</code>")
	for key, want := range map[string]string{"no-such-key": "does not exist", keys.RunKey: "reserved for a job’s last run"} {
		wantNoText(t, awaitPage(t, c, "/lock?name=a&record="+key, want), "secret")
	}
	for _, query := range []string{"name=job", "name=a&kind=semaphore"} {
		require.Eventually(t, require.Timeout, 50*time.Millisecond, query+" shows no records", func() bool {
			return !strings.Contains(awaitPage(t, c, "/lock?"+query, "is free"), "Records")
		})
	}
}

func TestRecordsAreEscapedAndCut(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	large := strings.Repeat("€", 1000)

	for _, test := range []struct{ name, key, value, want string }{
		{"html", "<b>", "</code><i>", "</code><i>"},
		{"control", "k", "\x1b[2J\r\n\u202eevil\xff", `"\x1b[2J\r\n\u202eevil\xff"`},
		{"key", "\x00\u202e\xff&+#", "v", `"\x00\u202e\xff&+#"`},
		{"large", "k", large, ">" + large[:1023] + "<"},
		{"binary", "k", strings.Repeat("\x80", 3000), "the first 1,024 bytes"},
		{"it's $(here)", "a b", large, `fencelock kv get 'it'\''s $(here)' 'a b' --peek`},
		{"-o", "k", "v", "fencelock kv list --peek -- -o"},
	} {
		putRecord(t, cluster.Client(t), test.name, test.key, test.value)
		query := url.Values{"name": {test.name}, "record": {test.key}}
		page := awaitPage(t, c, "/lock?"+query.Encode(), `id="revealed"`)
		wantNoText(t, page, "<b>", "<i>", "\x1b", "\u202e", "\xff")
		if !strings.Contains(html.UnescapeString(page), test.want) {
			t.Errorf("%s: got %s, want %s in it", test.name, page, test.want)
		}
	}
}

// The list of records is shared, but the right to read it is not. A page that is open loses it with the next rendering.
func TestRecordsNeedTheViewersRights(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd, ctx := cluster.Client(t), t.Context()
	space := require.Must(keys.NewSpace(""))(t)
	operator := admin.New(admin.Config{Etcd: etcd, Timeout: time.Minute})
	require.NoError(t, operator.AddUser(ctx, "root", "secret"))
	require.NoError(t, operator.AddUser(ctx, "ann", "secret"))

	// Without the role "records", Ann may still read everything else on the page.
	run, records := space.Record("team/a", keys.RunKey), space.RecordRanges("team/")
	for role, ranges := range map[string][]keys.Range{
		"records": records,
		"locks":   append(space.Ranges("team/")[len(records):], keys.PrefixRange(run)),
	} {
		require.NoError(t, require.ErrOf(etcd.RoleAdd(ctx, role)))
		require.NoError(t, require.ErrOf(etcd.UserGrantRole(ctx, "ann", role)))
		for _, r := range ranges {
			_, err := etcd.RoleGrantPermission(ctx, role, r.From, r.To, clientv3.PermissionType(clientv3.PermRead))
			require.NoError(t, err)
		}
	}
	putRecord(t, etcd, "team/a", "password", "hunter2")
	require.NoError(t, operator.EnableAuth(ctx))

	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})
	open := &viewer{prefixes: []string{"team/"}, prefixesExpire: time.Now().Add(time.Hour), stream: true}
	await := func(want string) (page string) {
		t.Helper()
		login := require.Must(etcd.Authenticate(ctx, "ann", "secret"))(t)
		asAnn := outgoing.WithCaller(ctx, outgoing.Caller{Token: login.Token})
		open.Request = httptest.NewRequestWithContext(asAnn, "GET", Path+"/lock?name=team/a&record=password", nil)
		require.Eventually(t, require.Timeout, 50*time.Millisecond, "the page says "+want, func() bool {
			body, _, err := c.render(open, c.lockPage, "body")
			require.NoError(t, err)
			page = string(body)
			return strings.Contains(page, want)
		})
		return page
	}
	await("hunter2")

	// Nothing is read again, as if another viewer kept the list fresh.
	shared := c.cacheFor(open.prefixes).records
	open.revealed.expires = time.Now().Add(time.Hour)
	shared["team/a"] = recordList{records: shared["team/a"].records, expires: open.revealed.expires}

	root := require.Must(client.New(client.Config{Endpoints: cluster.Endpoints(), Username: "root", Password: "secret"}))(t)
	defer root.Close()
	require.NoError(t, require.ErrOf(root.Etcd().UserRevokeRole(ctx, "ann", "records")))
	wantNoText(t, await("do not allow you to read this lock’s records"), "password", "hunter2")
}

// However many pages are open, a value is read only if it has changed, and large values postpone the next refresh.
func TestCostOfRecords(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	const size = 256 << 10
	for i := range shownRecords + 2 {
		putRecord(t, etcd, "a", fmt.Sprintf("%02d", i), strings.Repeat("x", size))
	}

	var received atomic.Int64 // the bytes of all values
	countValues := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
		opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		if txn, ok := reply.(*pb.TxnResponse); ok && err == nil {
			for _, resp := range txn.Responses {
				for _, found := range resp.GetResponseRange().GetKvs() {
					received.Add(int64(len(found.Value)))
				}
			}
		}
		return err
	}
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints(), DialOptions: grpcfault.Intercept(countValues)})
	c.core.Conn.SetHedging(false)
	shared := c.cacheFor([]string{""})

	get := func(expiresIn time.Duration, wantBytes int64) recordList {
		t.Helper()
		cached := shared.records["a"]
		cached.expires = time.Now().Add(expiresIn)
		shared.records["a"] = cached
		list := require.Must(shared.getRecords(t.Context(), "a"))(t)
		if got := received.Swap(0); got != wantBytes {
			t.Errorf("got %d bytes of values, want %d", got, wantBytes)
		}
		return list
	}

	start := time.Now()
	if got, want := get(0, shownRecords*size).expires.Sub(start), 5*time.Second; got < want {
		t.Errorf("the list is reused for %v, want at least %v", got, want)
	}
	get(0, 0)
	putRecord(t, etcd, "a", "03", "new")
	get(time.Hour, 0)
	if got := get(0, 3).records[3].size; got != 3 {
		t.Errorf("got the size %d after a change, want 3", got)
	}

	for i := range maxRecordLists {
		require.Must(shared.getRecords(t.Context(), fmt.Sprint(i)))(t)
	}
	if got := len(shared.records); got > maxRecordLists {
		t.Errorf("got the records of %d locks in the cache, want at most %d", got, maxRecordLists)
	}
}

// A read that has waited for an election says nothing about the cost of the next one.
func TestOneSlowReadOfRecordsIsNotReusedForLong(t *testing.T) {
	t.Parallel()
	var slow atomic.Bool
	delay := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
		opts ...grpc.CallOption,
	) error {
		if strings.HasSuffix(method, "Txn") && slow.Swap(false) {
			time.Sleep(200 * time.Millisecond)
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	c := newConsole(t, client.Config{Endpoints: clustertest.Start(t, 1).Endpoints(), DialOptions: grpcfault.Intercept(delay)})
	c.core.Conn.SetHedging(false)

	var list recordList
	for i, wantLong := range []bool{false, true} {
		slow.Store(true)
		list.expires = time.Time{}
		list = require.Must(c.refreshRecords(t.Context(), "a", "", list))(t)
		if got := time.Until(list.expires); (got > minAge) != wantLong {
			t.Errorf("slow read %d is reused for %v; want longer than %v: %v", i+1, got, minAge, wantLong)
		}
	}
}
