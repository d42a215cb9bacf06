package gateway_test

import (
	"encoding/base64"
	"fmt"
	"net/url"
	"runtime"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func sequencerIn(header string) string { return strings.TrimPrefix(header, "Fencing-Token: ") }

// lockIn returns one lock's part of a commit, given the header with its sequencer.
func lockIn(held, revision string, changes ...string) string {
	return fmt.Sprintf(`{"sequencer":%q,"fence_revision":%q,"changes":[%s]}`, sequencerIn(held), revision, strings.Join(changes, ","))
}

func putIn(key, value string) string {
	return fmt.Sprintf(`{"key":"%s","value":%q}`, key, base64.StdEncoding.EncodeToString([]byte(value)))
}

// commit sends a commit and checks the status of the response.
func (a api) commit(status int, locks ...string) reply {
	a.t.Helper()
	return a.want(status, "POST /v1/commit", `{"locks":[`+strings.Join(locks, ",")+`]}`, "Content-Type: application/json")
}

func TestCommit(t *testing.T) {
	member := startMember(t)
	a := startGateway(t, member.Endpoints()...)
	x, y := a.take("x", "ttl=60"), a.take("y", "ttl=60")

	first := []string{lockIn(x, "0", putIn("k", "90"), putIn("empty", "")), lockIn(y, "0", putIn("k", "110"))}
	revision := a.commit(204, first...).header.Get("Fence-Revision")
	a.commit(412, first...)
	a.want(200, "GET /v1/kv/x?key=empty", "", x)
	for lock, want := range map[string][]string{"x": {x, "90"}, "y": {y, "110"}} {
		r := a.want(200, "GET /v1/kv/"+lock+"?key=k", "", want[0])
		if got := r.header.Get("Fence-Revision"); r.body != want[1] || got != revision {
			t.Errorf("%s: got %q at %s, want %s at %s", lock, r.body, got, want[1], revision)
		}
	}

	revision = a.commit(204, lockIn(x, revision, `{"key":"k","delete":true}`), lockIn(y, revision)).header.Get("Fence-Revision")
	a.want(404, "GET /v1/kv/x?key=k", "", x)

	member.SetFull(t, true)
	if r := a.commit(507, lockIn(x, revision, putIn("k", "1")), lockIn(y, revision)); !strings.Contains(r.body, "may have been applied") {
		t.Errorf("a full store: got %s, want that the commit may have been applied", r.body)
	}
}

func TestCommitOfTheGuide(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	from, to := a.take("accounts/42", "ttl=60"), a.take("accounts/7", "ttl=60")
	ours := strings.NewReplacer("accounts/42#34", sequencerIn(from), "accounts/7#35", sequencerIn(to), `"29"`, `"0"`, `"31"`, `"0"`)

	body := docpage.Read(t, "../../../docs/guides/kv.md").Code(t, "Over HTTP", "json")
	a.want(204, "POST /v1/commit", ours.Replace(body), "Content-Type: application/json")
	if got := a.want(200, "GET /v1/kv/accounts/7?key=balance", "", to).body; got != "130" {
		t.Errorf("got the balance %q, want 130", got)
	}
}

func TestCommitNamesTheRefusedLock(t *testing.T) {
	member := startMember(t)
	ann := startAPIInMember(t, member)
	readable, secret := ann.take("readable/a", "ttl=60"), ann.take("secret/a", "ttl=60")

	root := member.Client(t)
	enableUsers(t, member)
	root = loginAsRoot(t, root)
	space, _ := keys.NewSpace("")
	for _, r := range space.Ranges("readable/") {
		_, err := root.RoleGrantPermission(t.Context(), "ann", r.From, r.To, clientv3.PermissionType(clientv3.PermRead))
		require.NoError(t, err)
	}

	ann.user, ann.password = "ann", "secret"
	own := ann.take("ann/own", "ttl=60")
	released, stale := ann.take("ann/released", "ttl=60"), ann.take("ann/stale", "ttl=60")
	ann.want(204, "DELETE /v1/locks/ann/released", "", released)
	ann.want(204, "DELETE /v1/locks/ann/stale", "", stale)
	ann.take("ann/stale", "ttl=60")

	for _, c := range []struct {
		status              int
		problem, lock, held string
	}{
		{409, "stale", "ann/stale", stale},
		{409, "not-held", "ann/released", released},
		{403, "not-issued", "ann/foreign", "ann/foreign#9000000000000000000"},
		{403, "denied", "secret/a", secret},
		{403, "denied", "readable/a", readable},
	} {
		r := ann.commit(c.status, lockIn(own, "0", putIn("k", "1")), lockIn(c.held, "0", putIn("k", "1")))
		prefix, _, _ := strings.Cut(c.lock, "/")
		named := strings.Contains(r.text("detail"), c.lock) || (c.problem == "denied" && strings.Contains(r.text("detail"), prefix+"/"))
		if !strings.HasSuffix(r.text("type"), "#"+c.problem) || r.text("guard") != c.lock || !named {
			t.Errorf("got %s, want the problem %s for %s", r.body, c.problem, c.lock)
		}
	}
	ann.want(404, "GET /v1/kv/ann/own?key=k", "", own)
}

// loginAsRoot returns a client of the same members, after enableUsers.
func loginAsRoot(t *testing.T, anonymous *clientv3.Client) *clientv3.Client {
	t.Helper()
	root, err := clientv3.New(clientv3.Config{Endpoints: anonymous.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	t.Cleanup(func() { _ = root.Close() })
	return root
}

// The libraries send each put as a commit, so it must carry any key that they can read.
func TestCommitCarriesAnyText(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	held := a.take("a", "ttl=60")

	revision := "0"
	for inJSON, key := range map[string]string{"\ufffd": "\ufffd", `a\ufffd`: "a\ufffd", `\ud83d\udd12`: "🔒", `\\ud800`: `\ud800`} {
		revision = a.commit(204, lockIn(held, revision, putIn(inJSON, "v"))).header.Get("Fence-Revision")
		a.want(200, "GET /v1/kv/a?key="+url.QueryEscape(key), "", held)
	}
}

func TestCommitRefusesBadInput(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	x := a.take("x", "ttl=60")
	shared := a.take("shared", "ttl=60&shared=true")
	good := putIn("k", "1")

	a.commit(400)
	a.commit(400, lockIn(x, "0", good), lockIn(x, "0"))
	a.commit(400, lockIn(x, "0", good), lockIn(shared, "0"))
	a.commit(400, lockIn(x, "0", good), lockIn("", "0"))
	a.commit(400, lockIn(x, "0", good, good))
	a.commit(400, lockIn(x, "0", good, `{"key":"neither"}`))
	a.commit(400, lockIn(x, "0", good, `{"key":"neither","value":null}`))
	a.commit(400, lockIn(x, "0", good, `{"key":"both","value":"","delete":true}`))
	a.commit(400, lockIn(x, "0", good, putIn("", "1")))
	a.commit(400, lockIn(x, "0", good, putIn("\xff", "1")))
	for _, halves := range []string{`\ud800`, `\udc00`, `\ud800x`, `\ud800\ud800`, `\udc00\ud800`, `\ud800\n\udc00`} {
		a.commit(400, lockIn(x, "0", good, putIn(halves, "1")))
	}
	a.commit(413, lockIn(x, "0", good, putIn("large", strings.Repeat("x", 1<<20))))
	a.commit(400, lockIn(x, "0", good, `{"key":"plain","value":"90"}`))
	a.commit(400, lockIn(x, "0", good, `{"key":"misspelled","value":"","delet":true}`))
	a.commit(400, strings.Replace(lockIn(x, "0", good), "changes", "change", 1))
	a.commit(400, lockIn(x, "0", good, "null"))
	a.commit(400, lockIn(x, "-1", good))
	a.commit(400, strings.Replace(lockIn(x, "0", good), `"fence_revision":"0",`, "", 1))
	a.commit(400, lockIn(x, "0", good, `{"key":"numbers","value":[49]}`))
	for _, after := range []string{`],"changes":[]}`, `]} {}`, `]`} {
		a.want(400, "POST /v1/commit", `{"locks":[`+lockIn(x, "0", good)+after)
	}
	a.want(404, "GET /v1/kv/x?key=k", "", x)

	// The longest body that a client may need.
	changes := []string{putIn("large", strings.Repeat("x", 1<<20))}
	for i := range 99 {
		changes = append(changes, putIn(fmt.Sprintf("%s%02d", strings.Repeat(`\u0001`, 1022), i), ""))
	}
	a.commit(413, lockIn(x, "0", append(changes, putIn("one more", ""))...))
	a.commit(204, lockIn(x, "0", changes...))
}

// A script that leaves out a "},{" repeats fields. To take the last of them would drop a change.
func TestRepeatedFieldIsRefused(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	x := a.take("x", "ttl=60")
	const commitUpdate = "POST /v1/update/commit?session=s&request=1"
	commitOf := func(changes ...string) string { return `{"locks":[` + lockIn(x, "0", changes...) + `]}` }

	for _, c := range []struct{ request, body, field string }{
		{"POST /v1/commit", commitOf(`{"key":"a","value":"","key":"b","value":""}`), "key"},
		{"POST /v1/commit", commitOf(`{"key":"a","KEY":"b","value":""}`), "KEY"},
		{"POST /v1/commit", commitOf(`{"key":"a","k\u0065y":"b","value":""}`), "key"},
		{"POST /v1/commit", `{"locks":[],` + commitOf(putIn("b", ""))[1:], "locks"},
		{"POST /v1/update/read", `{"locks":[{"lock":"x"}],"get":{"lock":"x","key":"a"},"get":{"key":"b"}}`, "get"},
		{commitUpdate, `{"locks":[{"lock":"x","changes":[],"Changes":[]}],"snapshot":"1-1"}`, "Changes"},
		{commitUpdate, `{"locks":[{"lock":"x"}],"snapshot":"1-1","once":{"id":"a","ID":"b"}}`, "ID"},
	} {
		detail := a.want(400, c.request, c.body, asJSON).text("detail")
		if !strings.Contains(detail, "duplicate") || !strings.Contains(detail, `"`+c.field+`"`) {
			t.Errorf("%s: got %q, want it to name the duplicate %s", c.body, detail, c.field)
		}
	}
	a.want(404, "GET /v1/kv/x?key=b", "", x)
	a.want(204, "POST /v1/commit", commitOf(`{"Key":"b","Value":""}`), asJSON)
}

// The command base64 prints nothing for an empty input, and several lines for a long one.
func TestInputAsBase64PrintsIt(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	x := a.take("x", "ttl=60")
	for _, input := range []string{"", `YWJj\nZGVm\n`} {
		once := fmt.Sprintf(`"once":{"lock":"x","id":"1","remember":60,"input":"%s"}`, input)
		a.want(200, "POST /v1/update/read", `{"locks":[{"sequencer":"`+sequencerIn(x)+`"}],`+once+`}`, asJSON)
	}
}

// Anybody can send a body, even without a login.
func TestCommitOfManyFlawsCostsLittle(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	flaws := strings.Repeat("{},", 600_000) + "{}"
	var fields strings.Builder // the decoder remembers the names even in a change that it skips
	for i := range 150_000 {
		fmt.Fprintf(&fields, `"%d":0,`, i)
	}
	skipped := strings.Repeat("{},", 200) + "{" + fields.String() + `"":0}`

	for _, locks := range []string{flaws, lockIn("x#1", "0", flaws), skipped} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		a.commit(400, locks)
		runtime.ReadMemStats(&after)
		if got := after.Mallocs - before.Mallocs; got > 300_000 {
			t.Errorf("got %d allocations, want fewer than one for each flaw", got)
		}
	}
}

// A member holds a response until its caller reads it.
func TestRefusalOfALargeCommitIsShort(t *testing.T) {
	a := startAPIInMember(t, startMember(t))
	long := strings.Repeat("<", 1<<20)
	for _, locks := range []string{long, `{"` + long + `":1}`, lockIn(long, "0"), lockIn("x#1", "0", putIn(long, ""))} {
		if got := len(a.commit(400, locks).body); got > 4<<10 {
			t.Errorf("%.20s: got a response of %d bytes, want a short one", locks, got)
		}
	}
}

func TestKeyOfARunIsRefused(t *testing.T) {
	member := startMember(t)
	a := startAPIInMember(t, member)
	require.Must(member.Client(t).Put(t.Context(), "fencelock/kv/x/@/@run", "old"))(t)
	held := a.take("x", "ttl=60")

	for _, refusal := range []reply{
		a.want(400, "PUT /v1/kv/x?key=@run", "new", held, "Fence-Revision: 0"),
		a.commit(400, lockIn(held, "0", putIn("k", "new"), putIn("@run", "new"))),
		a.updater("").commitAs(400, 1, updateOf("1-1", "", named("x", putIn("@run", "new")))),
	} {
		if !strings.HasSuffix(refusal.text("type"), "#invalid-name") || !strings.Contains(refusal.text("detail"), "choose another key") {
			t.Errorf("got %s, want an invalid name and its cure", refusal.body)
		}
	}

	a.wantRecord("x", "@run", "old")
	a.commit(204, lockIn(held, "0", `{"key":"@run","delete":true}`))
	a.want(404, "GET /v1/kv/x?key=@run", "", held)
}
