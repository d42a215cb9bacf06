package gateway_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const asJSON = "Content-Type: application/json"

// named returns one lock of an update, given its name or the header with its sequencer.
func named(lock string, changes ...string) string {
	field := "lock"
	if strings.Contains(lock, "#") {
		field = "sequencer"
	}
	if len(changes) == 0 {
		return fmt.Sprintf(`{%q:%q}`, field, sequencerIn(lock))
	}
	return fmt.Sprintf(`{%q:%q,"changes":[%s]}`, field, sequencerIn(lock), strings.Join(changes, ","))
}

// updateOf returns the body of a request of an update. fields is empty, or begins with a comma.
func updateOf(snapshot, fields string, locks ...string) string {
	return fmt.Sprintf(`{"snapshot":%q,"locks":[%s]%s}`, snapshot, strings.Join(locks, ","), fields)
}

func onceIn(lock, id, input, more string) string {
	return fmt.Sprintf(`,"once":{"lock":%q,"id":%q,"input":%q,"remember":60%s}`, lock, id, inBase64(input), more)
}

func resultIn(result string) string { return fmt.Sprintf(`,"result":%q`, inBase64(result)) }

func inBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

type updateRead struct {
	Snapshot string
	Values   map[string][]byte
	Records  []struct{ Key string }
	Next     string
	Result   *[]byte
}

func (a api) readUpdate(status int, snapshot, fields string, locks ...string) (read updateRead) {
	a.t.Helper()
	r := a.want(status, "POST /v1/update/read", updateOf(snapshot, fields, locks...), asJSON)
	require.NoError(a.t, json.Unmarshal([]byte(r.body), &read))
	return read
}

func (a api) snapshotOf(locks ...string) string {
	a.t.Helper()
	return a.readUpdate(200, "", "", locks...).Snapshot
}

// updater commits updates in one session.
type updater struct {
	api
	session string
}

func (a api) updater(prefix string) updater {
	return updater{a, a.want(200, "POST /v1/sessions?ttl=60&prefix="+prefix, "").text("session")}
}

func (u updater) commitAs(status, number int, body string) reply {
	u.t.Helper()
	return u.want(status, fmt.Sprintf("POST /v1/update/commit?session=%s&request=%d", u.session, number), body, asJSON)
}

// store writes one record under each lock, and releases it.
func (a api) store(key, value string, locks ...string) {
	a.t.Helper()
	for _, lock := range locks {
		held := a.take(lock, "ttl=60")
		a.write(204, "PUT /v1/kv/"+lock+"?key="+key, value, held)
		a.want(204, "DELETE /v1/locks/"+lock, "", held)
	}
}

func (a api) wantRecord(lock, key, want string) {
	a.t.Helper()
	if got := a.want(200, "GET /v1/peek/"+lock+"?key="+key, "").body; got != want {
		a.t.Errorf("%s of %s: got %.40q, want %.40q", key, lock, got, want)
	}
}

func TestUpdateTakesOneCommit(t *testing.T) {
	member := startMember(t)
	u := startAPIInMember(t, member).updater("")
	u.readUpdate(412, "", "", named("x")) // it has no fence
	u.store("k", "1", "x")
	u.store("other", "", "y")

	read := u.readUpdate(200, "", `,"get":{"lock":"x","key":"k"}`, named("x"), named("y"))
	if y, fetched := read.Values["y"]; string(read.Values["x"]) != "1" || !fetched || y != nil {
		t.Errorf("got %q, want 1 under x and null under y", read.Values)
	}

	body := updateOf(read.Snapshot, onceIn("x", "id", "", resultIn("")), named("x", putIn("k", "2")), named("y", putIn("k", "3")))
	u.commitAs(204, 1, body)
	etcd := member.Client(t)
	applied := require.Must(etcd.Get(t.Context(), "fencelock/kv/x/@/k"))(t).Kvs[0].ModRevision
	u.commitAs(204, 1, body)
	for _, key := range []string{"kv/x/@/k", "kv/y/@/k", "fence/x", "fence/y", "fence/x/@/request/id"} {
		if got := require.Must(etcd.Get(t.Context(), "fencelock/"+key))(t).Kvs[0].ModRevision; got != applied {
			t.Errorf("%s was written at revision %d, want %d", key, got, applied)
		}
	}
	u.wantRecord("x", "k", "2")
	u.wantRecord("y", "k", "3")

	u.commitAs(412, 2, body)
}

func TestLaterReadsSeeTheStateOfTheFirst(t *testing.T) {
	member := startMember(t)
	u := startAPIInMember(t, member).updater("")
	const get, list = `,"get":{"lock":"x","key":"k"}`, `,"list":{"lock":"x"}`
	wantState := func(snapshot, lock, value string, records int) {
		t.Helper()
		got := u.readUpdate(200, snapshot, get+list, named(lock))
		if string(got.Values["x"]) != value || len(got.Records) != records || got.Snapshot != snapshot {
			t.Errorf("got %+v, want the value %s among %d records, and the snapshot %s", got, value, records, snapshot)
		}
	}

	u.store("k", "1", "x")
	free := u.snapshotOf(named("x"))
	u.store("k", "1", "other")
	wantState(free, "x", "1", 1)
	x := u.take("x", "ttl=60")
	wantState(free, "x", "1", 1)
	u.write(204, "PUT /v1/kv/x?key=k", "2", x)
	held := u.snapshotOf(named(x))
	u.write(204, "PUT /v1/kv/x?key=k", "3", x)
	u.write(204, "PUT /v1/kv/x?key=new", "", x)
	wantState(free, "x", "1", 1)
	wantState(held, x, "2", 1)
	u.commitAs(412, 1, updateOf(held, "", named(x, putIn("k", "lost"))))

	u.want(204, "DELETE /v1/locks/x", "", x)
	u.readUpdate(409, held, get, named(x))
	wantState(free, "x", "1", 1)
	u.commitAs(412, 2, updateOf(free, "", named("x", putIn("k", "lost"))))

	later, _, _ := strings.Cut(held, "-")
	_, fence, _ := strings.Cut(free, "-")
	u.readUpdate(412, later+"-"+fence, get, named("x"))
	u.readUpdate(412, "9000000000000000000-"+fence, get, named("x"))

	etcd := member.Client(t)
	require.Must(etcd.Compact(t.Context(), require.Must(etcd.Get(t.Context(), "any"))(t).Header.Revision))(t)
	u.readUpdate(412, free, get, named("x"))
}

// A lock that is taken and released without a write leaves the commit's compares as they were.
func TestRefusedUpdateStaysRefused(t *testing.T) {
	u := startAPIInMember(t, startMember(t)).updater("")
	u.store("k", "1", "x", "y")

	for _, number := range []int{1, 129, 1000} { // a new slot, a used one, and a new one that should have been used
		body := updateOf(u.snapshotOf(named("x"), named("y")), "", named("x", putIn("k", "2")), named("y"))
		held := u.take("y", "ttl=60")
		u.readUpdate(412, "", "", named("x"), named("y"))
		u.commitAs(412, number, body)
		u.want(204, "DELETE /v1/locks/y", "", held)
		u.commitAs(412, number, body)
	}
	u.wantRecord("x", "k", "1")

	body := updateOf(u.snapshotOf(named("x")), "", named("x", putIn("k", "2")))
	u.commitAs(410, 1, body) // 129 has its slot
	u.commitAs(204, 2000, body)

	body = updateOf(u.snapshotOf(named("x")), "", named("x", putIn("k", "3")))
	u.want(204, "DELETE /v1/sessions/"+u.session, "")
	u.commitAs(410, 2, body)
	u.wantRecord("x", "k", "2")
}

func TestCommitNeedsItsOwnNumber(t *testing.T) {
	u := startAPIInMember(t, startMember(t)).updater("")
	u.store("k", "1", "x")
	put := func(value string) string {
		return updateOf(u.snapshotOf(named("x")), "", named("x", putIn("k", value)))
	}
	lock := func(method string, number int) string {
		return fmt.Sprintf("%s /v1/locks/other?session=%s&request=%d", method, u.session, number)
	}

	first := put("2")
	u.commitAs(204, 1, first)
	u.commitAs(400, 1, put("2"))
	u.commitAs(400, 1, strings.Replace(first, inBase64("2"), inBase64("3"), 1))
	u.want(400, lock("DELETE", 1), "")
	u.want(409, lock("POST", 1), "")
	u.commitAs(204, 1, first)

	u.want(200, lock("POST", 2), "")
	u.commitAs(400, 2, put("3"))
	u.want(204, lock("DELETE", 3), "")
	u.commitAs(412, 3, put("3"))
	u.wantRecord("x", "k", "2")
}

func TestUpdateUnderItsLocks(t *testing.T) {
	member := startMember(t)
	u := startAPIInMember(t, member).updater("")
	x, y := u.take("x", "ttl=60"), u.take("y", "ttl=60")
	u.readUpdate(400, "", "", named(x), named("y"))

	first := updateOf(u.snapshotOf(named(x), named(y)), "", named(x, putIn("k", "1")), named(y))
	u.commitAs(204, 1, first)
	u.commitAs(412, 2, first)

	second := updateOf(u.snapshotOf(named(x), named(y)), "", named(x, putIn("k", "2")), named(y))
	u.want(204, "DELETE /v1/locks/y", "", y)
	if got := u.commitAs(409, 3, second).text("guard"); got != "y" {
		t.Errorf("got the guard %q, want y", got)
	}
	u.readUpdate(409, "", "", named(x), named(y))
	u.commitAs(204, 1, first) // its claim is gone, but it was applied
	u.wantRecord("x", "k", "1")

	third := updateOf(u.snapshotOf(named(x)), "", named(x, putIn("k", "3")))
	u.commitAs(204, 4, third)
	next := updateOf(u.snapshotOf(named(x)), "", named(x, putIn("k", "4")))
	member.SetFull(t, true)
	u.commitAs(204, 4, third)
	u.commitAs(507, 5, next)
}

func TestCommitDependsOnAllThatWasRead(t *testing.T) {
	u := startAPIInMember(t, startMember(t)).updater("")
	u.store("k", "1", "x", "y")
	body := updateOf(u.snapshotOf(named("x"), named("y")), "", named("x", putIn("k", "2")), named("y"))
	u.store("k", "2", "y")
	u.commitAs(412, 1, body)

	x, y := u.take("x", "ttl=60"), u.take("y", "ttl=60")
	body = updateOf(u.snapshotOf(named(x), named(y)), "", named(x, putIn("k", "2")), named(y))
	u.write(204, "PUT /v1/kv/y?key=k", "3", y)
	u.commitAs(412, 2, body)

	once := onceIn("x", "id", "", resultIn(""))
	u.commitAs(204, 3, updateOf(u.snapshotOf(named(x)), once, named(x)))
	u.commitAs(412, 4, updateOf(u.snapshotOf(named(x)), once, named(x, putIn("k", "2"))))
	u.wantRecord("x", "k", "1")
}

func TestCommitKeepsItsOutcomeWithoutTheRights(t *testing.T) {
	member := startMember(t)
	ann := startAPIInMember(t, member)
	ann.store("k", "1", "ann/a")
	enableUsers(t, member)
	ann.user, ann.password = "ann", "secret"
	u := ann.updater("ann/")
	body := updateOf(u.snapshotOf(named("ann/a")), "", named("ann/a", putIn("k", "2")))
	u.commitAs(204, 1, body)

	root := require.Must(clientv3.New(clientv3.Config{Endpoints: member.Endpoints(), Username: "root", Password: "secret"}))(t)
	defer root.Close()
	for _, r := range require.Must(keys.NewSpace(""))(t).RecordRanges("ann/") {
		require.Must(root.RoleRevokePermission(t.Context(), "ann", r.From, r.To))(t)
	}
	u.commitAs(204, 1, body)
	u.commitAs(403, 2, body)
}

func TestRequestIDHasOneOutcome(t *testing.T) {
	u := startGateway(t, startMember(t).Endpoints()...).updater("")
	u.store("k", "1", "x", "y")
	locks := []string{named("x"), named("y")}

	for i, result := range []string{"declined", ""} {
		id := fmt.Sprint("id/@/", i)
		read := u.readUpdate(200, "", onceIn("y", id, "30", ""), locks...)
		if read.Result != nil {
			t.Fatalf("a new ID has the result %q", *read.Result)
		}

		u.commitAs(204, 10*i+1, updateOf(read.Snapshot, onceIn("y", id, "30", resultIn(result)), locks...))
		paid := []string{named("x", putIn("k", "paid")), named("y")}
		u.commitAs(412, 10*i+2, updateOf(read.Snapshot, "", paid...)) // the decline has moved the fence
		u.commitAs(412, 10*i+3, updateOf(u.snapshotOf(locks...), onceIn("y", id, "30", resultIn("paid")), paid...))

		if got := u.readUpdate(200, "", onceIn("y", id, "30", ""), locks...).Result; got == nil || string(*got) != result {
			t.Errorf("a repeat: got %v, want %q", got, result)
		}
		u.readUpdate(422, "", onceIn("y", id, "31", ""), locks...)
	}

	u.wantRecord("x", "k", "1")
	if listed := u.readUpdate(200, "", `,"list":{"lock":"y"}`, locks...).Records; len(listed) != 1 {
		t.Errorf("got the records %v, want only k", listed)
	}
}

func TestRepeatNeedsNeitherLockNorRoom(t *testing.T) {
	member := startMember(t)
	u := startAPIInMember(t, member).updater("")
	u.store("k", "1", "x")
	u.commitAs(204, 1, updateOf(u.snapshotOf(named("x")), onceIn("x", "id", "", resultIn("paid")), named("x")))
	u.take("x", "ttl=60")
	u.readUpdate(412, "", onceIn("x", "new", "", ""), named("x"))
	member.SetFull(t, true)

	fresh := startGateway(t, member.Endpoints()...)
	got := fresh.readUpdate(200, "", onceIn("x", "id", "", "")+`,"get":{"lock":"x","key":"k"}`, named("x"))
	if got.Result == nil || string(*got.Result) != "paid" || got.Snapshot == "" || got.Values != nil {
		t.Errorf("got %+v, want the result, and no record of a lock that is held", got)
	}
	fresh.readUpdate(422, "", onceIn("x", "id", "other", ""), named("x"))
}

func TestPlainEtcdRefusesRequestIDs(t *testing.T) {
	cfg := embed.NewConfig()
	cfg.Dir, cfg.UnsafeNoFsync, cfg.EnableGRPCGateway = t.TempDir(), true, false
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.ListenClientUrls, cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}, nil
	etcd := require.Must(embed.StartEtcd(cfg))(t)
	t.Cleanup(etcd.Close)
	<-etcd.Server.ReadyNotify()

	u := startGateway(t, etcd.Clients[0].Addr().String()).updater("")
	u.store("k", "1", "x")
	snapshot := u.snapshotOf(named("x"))
	u.readUpdate(501, "", onceIn("x", "id", "", ""), named("x"))
	u.commitAs(501, 1, updateOf(snapshot, onceIn("x", "id", "", resultIn("")), named("x", putIn("k", "2"))))
	u.commitAs(204, 2, updateOf(snapshot, "", named("x", putIn("k", "3"))))
}

func TestSnapshotCannotChooseTheFence(t *testing.T) {
	member := startMember(t)
	u := startAPIInMember(t, member).updater("")
	u.store("k", "1", "x", "y")
	snapshot := u.snapshotOf(named("x"), named("y"))
	revisions := strings.Split(snapshot, "-")
	x, y := revisions[0]+"-"+revisions[1], revisions[2]
	changes := []string{named("x", putIn("k", "2")), named("y")}

	const huge = "9000000000000000000"
	u.commitAs(412, 1, updateOf(x+"-"+huge, "", changes...))
	u.commitAs(412, 2, updateOf(revisions[0]+"-"+huge+"-"+y, "", changes...))
	for _, malformed := range []string{"", x, x + "-0", x + "--1", huge + "-" + snapshot, x + "-" + huge + "0"} {
		u.commitAs(400, 3, updateOf(malformed, "", changes...))
	}

	u.commitAs(204, 3, updateOf(huge+"-"+revisions[1]+"-"+y, "", changes...))
	stored := require.Must(member.Client(t).Get(t.Context(), "fencelock/fence/x"))(t).Kvs[0]
	if fence := require.Must(keys.ParseFence(string(stored.Value)))(t); !fence.IsClosed() || fence.Token().String() != y {
		t.Errorf("got the fence %s, want it closed at %s", fence, y)
	}
}

func TestLimitsOfAnUpdate(t *testing.T) {
	u := startAPIInMember(t, startMember(t)).updater("")
	var held, free, heldChanges, freeChanges []string
	for i := range 25 {
		name := fmt.Sprintf("%0255d", i)
		var changes []string
		for k := range 4 {
			changes = append(changes, putIn(fmt.Sprintf("%01024d", k), strings.Repeat("v", 1<<20/100)))
		}
		token := u.take(name, "ttl=60")
		held, heldChanges = append(held, named(token)), append(heldChanges, named(token, changes...))
		free, freeChanges = append(free, named(name)), append(freeChanges, named(name, changes...))
	}

	lock, input, result := fmt.Sprintf("%0255d", 0), strings.Repeat("i", 64<<10), strings.Repeat("r", 4<<10)
	u.commitAs(204, 1, updateOf(u.snapshotOf(held...), onceIn(lock, strings.Repeat("a", 128), input, resultIn(result)), heldChanges...))
	for i, one := range held {
		var parsed struct{ Sequencer string }
		require.NoError(t, json.Unmarshal([]byte(one), &parsed))
		u.want(204, fmt.Sprintf("DELETE /v1/locks/%0255d", i), "", "Fencing-Token: "+parsed.Sequencer)
	}
	u.commitAs(204, 2, updateOf(u.snapshotOf(free...), onceIn(lock, strings.Repeat("b", 128), input, resultIn(result)), freeChanges...))

	snapshot := u.snapshotOf(named(lock))
	for fields, status := range map[string]int{
		onceIn(lock, strings.Repeat("a", 129), "", ""):          400,
		onceIn(lock, "", "", ""):                                400,
		onceIn("other", "id", "", ""):                           400,
		onceIn(lock, "id", input+"i", ""):                       413,
		onceIn(lock, "id", "", resultIn(result+"r")):            413,
		`,"once":{"lock":"` + lock + `","id":"a","input":""}`:   400,
		`,"once":{"lock":"` + lock + `","id":"a","remember":1}`: 400,
	} {
		u.commitAs(status, 3, updateOf(snapshot, fields, named(lock)))
	}
	u.readUpdate(413, "", "", append(free, named("one more"))...)
	u.readUpdate(400, "", "")
	u.readUpdate(400, "", `,"get":{"lock":"other","key":"k"}`, named(lock))
	u.readUpdate(400, "", `,"list":{"lock":"other"}`, named(lock))
}

func TestUpdateReadsLargeRecordsInParts(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	large := strings.Repeat("v", 1<<20)
	a.store("a", large, "y")
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		a.store(key, large, "x")
	}

	if got := a.readUpdate(200, "", `,"get":{"lock":"y","key":"a"}`, named("x"), named("y")).Values; len(got) != 1 || string(got["y"]) != large {
		t.Errorf("got %d values, want only that of y", len(got))
	}

	first := a.readUpdate(200, "", `,"list":{"lock":"x"}`, named("x"))
	rest := fmt.Sprintf(`,"list":{"lock":"x","after":%q}`, first.Next)
	if last := a.readUpdate(200, first.Snapshot, rest, named("x")); len(first.Records) != 4 || len(last.Records) != 1 || last.Next != "" {
		t.Errorf("got the pages %v and %v, want 4 records and then 1", first.Records, last.Records)
	}
	a.store("e", "", "x")
	if got := a.want(200, "POST /v1/update/read", updateOf(first.Snapshot, rest, named("x")), asJSON).body; len(got) < len(large) {
		t.Errorf("got %s, want the record as it was at the first page", got)
	}
}

func TestRightsOfUpdateAndPeek(t *testing.T) {
	member := startMember(t)
	ann := startAPIInMember(t, member)
	ann.store("k", "1", "ann/a", "rates/a", "bob/a")
	enableUsers(t, member)
	root := require.Must(clientv3.New(clientv3.Config{Endpoints: member.Endpoints(), Username: "root", Password: "secret"}))(t)
	defer root.Close()
	for _, r := range require.Must(keys.NewSpace(""))(t).Ranges("rates/") {
		require.Must(root.RoleGrantPermission(t.Context(), "ann", r.From, r.To, clientv3.PermissionType(clientv3.PermRead)))(t)
	}
	ann.user, ann.password = "ann", "secret"
	u := ann.updater("ann/")

	u.commitAs(204, 1, updateOf(u.snapshotOf(named("ann/a")), onceIn("ann/a", "id", "", ""), named("ann/a", putIn("k", "2"))))
	u.wantRecord("rates/a", "k", "1")
	u.want(200, "GET /v1/peek?prefix=rates/", "")
	u.want(403, "GET /v1/peek/bob/a?key=k", "")
	u.want(403, "GET /v1/peek", "")

	snapshot := u.snapshotOf(named("ann/a"), named("rates/a"))
	for guard, refusal := range map[string]reply{
		"bob/a":   u.want(403, "POST /v1/update/read", updateOf("", "", named("ann/a"), named("bob/a")), asJSON),
		"rates/a": u.commitAs(403, 2, updateOf(snapshot, "", named("ann/a", putIn("k", "3")), named("rates/a"))),
	} {
		if got := refusal.text("guard"); got != guard {
			t.Errorf("got the guard %q, want %s", got, guard)
		}
	}
}
