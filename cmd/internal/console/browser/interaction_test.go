package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A page that was opened before the leader failed shows what happens afterwards, and the
// cluster's page says who is down, and what to do.
func TestLeaderFails(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	b := newBrowser(t)
	b.open(f.startConsole(false) + "/console")
	b.awaitTrue(`document.querySelector("h1").textContent.startsWith("Nothing is locked")`)

	leader := f.cluster.Leader(t.Context())
	f.cluster.Kill(leader)
	require.NoError(t, require.ErrOf(f.newClient("after:1").Lock(t.Context(), "jobs/nightly")))
	b.awaitTrue(`document.querySelector("tbody .who").innerText == "after:1"`)
	b.awaitTrue(`document.querySelector("nav .warn").textContent == "2 of 3 responding"`)

	b.click(`nav a[href$=cluster]`)
	b.awaitTrue(fmt.Sprintf(`document.querySelector("h1").textContent.startsWith("m%d is down.")`, leader))
	b.awaitText(".reason", "Losing one more would stop the cluster.")
	b.awaitTrue(`document.querySelector("code").textContent.startsWith("fencelock member replace")`)

	f.cluster.Kill((leader + 1) % 3)
	b.awaitText("h1", "No quorum: 1 of 3 members is responding")
	b.wantNoText("member replace")

	f.cluster.Kill((leader + 2) % 3)
	b.awaitText("h1", "No member is responding")
	b.awaitText("nav", "0 of 3 responding")
}

// A member that was added, but has yet to be started, is not blamed on the network.
func TestMemberNotStarted(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	peer := "http://" + clustertest.FreeAddress(t)
	require.NoError(t, require.ErrOf(f.etcd.MemberAddAsLearner(t.Context(), []string{peer})))

	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open(f.startConsole(false) + "/console/cluster")
	b.awaitText("h1", "The new member at "+peer+" has not joined yet.")
	b.wantNoText("firewall", "Unreachable")
	b.wantFit("cluster", 1280)
	b.screenshot("not-started")
}

// A browser allows six connections per server, so background tabs release theirs. A page
// whose server is gone stops reporting that all is well.
func TestTabsAndLostConnections(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	b := newBrowser(t)
	server := f.startGateway(false)

	for range 8 {
		ctx, cancel := chromedp.NewContext(b.ctx)
		defer cancel()
		require.NoError(t, chromedp.Do(ctx))
		tab := &browser{t, ctx}
		tab.open(server.URL + "/console")
		do(tab, chromedp.Evaluate[bool](`Object.defineProperty(document, "hidden", {value: true}) == document`))
	}

	b.open(server.URL + "/console")
	b.awaitTrue(`document.querySelector("h1").textContent.startsWith("Nothing is locked")`)
	f.claim(f.space.Queue("a"), "ann", 0, nil, "")
	b.awaitTrue(`document.querySelector("h1").textContent == "1 lock is held. No other process is waiting."`)

	for i := range 60 {
		f.claim(f.space.Queue(fmt.Sprint("lock-", i)), "ann", 0, nil, "")
	}
	b.awaitText("h1", "61 locks are held.")

	require.NoError(t, server.Listener.Close())
	server.CloseClientConnections()
	b.awaitTrue(`document.querySelector(".lost").textContent.startsWith("Not live: the connection was lost. Showing the state as of ")`)
	b.wantFitEverywhere("lost")
	b.wantInViewAtTheEnd(".lost")
}

// wantInViewAtTheEnd scrolls to the end of the page, on a wide and a narrow screen, and checks that an element can still be seen.
func (b *browser) wantInViewAtTheEnd(selector string) {
	b.Helper()
	const inView = `(element => {
		scrollTo(0, document.body.scrollHeight)
		const box = element.getBoundingClientRect()
		return scrollY > 200 && element.contains(document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2))
	})(document.querySelector(%q))`
	for _, width := range []int64{1280, 390} {
		b.emulate(width, "light")
		b.awaitTrue(fmt.Sprintf(inView, selector))
	}
}

// A break asks for confirmation, and then the next waiter gets the lock. Without a login or
// --console-break, there is no button and requests are refused.
func TestBreak(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	queue := f.space.Queue("deploy/checkout")
	f.claim(queue, "first:1", 0, nil, "")
	f.claim(queue, "second:2", 0, nil, "")
	b := newBrowser(t)
	readOnly, address := f.startConsole(false), f.startConsole(true)

	b.open(readOnly + "/console/lock?name=deploy/checkout")
	b.awaitTrue(`document.querySelector(".reason b").textContent == "first:1"`)
	b.click(".choices a")
	b.awaitTrue(`document.querySelector(".ask").innerText.includes("fencelock break deploy/checkout --token ")`)
	b.awaitTrue(`!document.querySelector("button")`)

	token := do(b, chromedp.Evaluate[string](`document.querySelector(".claims .token").textContent`))
	defer http.DefaultClient.CloseIdleConnections()
	form := url.Values{"name": {"deploy/checkout"}, "token": {token}}
	resp, err := http.PostForm(readOnly+"/console/break", form)
	if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusForbidden {
		t.Fatalf("a break where it is not allowed: %v, %v, want status 403", resp, err)
	}

	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><form method=post action="%s/console/break">
			<input name=name value="deploy/checkout"><input name=token value=%s><button>Win a prize</button></form>`, address, token)
	}))
	defer other.Close()
	b.open(other.URL)
	b.click("button")
	b.awaitTrue(`document.body.innerText.includes("cross-origin")`)

	b.open(address + "/console/lock?name=deploy/checkout")
	b.awaitTrue(`document.querySelector(".reason b").textContent == "first:1"`)
	b.click(".choices a")
	b.awaitTrue(`document.querySelector(".ask h2").textContent == "Take deploy/checkout from first:1?"`)
	b.awaitTrue(`!document.querySelector(".ask").checkValidity()`) // without a reason

	const reason = "job/42 hangs, ask jack" // contains "/", "j" and "k", which are keyboard shortcuts
	b.awaitTrue(`document.activeElement.name == "reason"`)
	do(b, chromedp.KeyEvent(reason))
	b.awaitUpdate()
	b.wantValue("reason", reason)
	b.wantNoText("stopped renewing")
	b.screenshot("break")
	b.click(".ask button")
	b.awaitTrue(`document.querySelector(".reason b").textContent == "second:2"`)
	b.awaitText(".events .broken", reason)
}

// Any holder can be broken, even without waiters. The page says which fences will then refuse the holder.
func TestBreakAnyHolder(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	for _, owner := range []string{"ann:1", "ben:2"} {
		c := f.newClient(owner)
		require.NoError(t, require.ErrOf(c.Semaphore("uploads", 5).Acquire(t.Context(), client.Options{})))
		require.NoError(t, require.ErrOf(c.AcquireShared(t.Context(), "prices", client.Options{})))
	}
	f.hold("deploy/search", "ben:2", "Reindex is running")

	b := newBrowser(t)
	address := f.startConsole(true)
	for _, c := range []struct{ page, fenced string }{
		{"name=uploads&kind=semaphore", "Nowhere. Fences cannot check permits"},
		{"name=prices", "Other fences do not track shared holders"},
		{"name=deploy/search", "tell ben:2 first"},
	} {
		b.open(address + "/console/lock?" + c.page)
		b.awaitText(".claims tbody tr:last-child", "ben:2")
		b.click(".claims tbody tr:last-child a")
		b.awaitTrue(fmt.Sprintf(`document.querySelector(".ask").innerText.includes(%q)`, c.fenced))
		b.typeInto("input[name=reason]", "a test")
		b.click(".ask button")
		b.awaitText(".events .broken", "ben:2")
		b.awaitTrue(`!document.querySelector(".ask") && document.querySelectorAll(".events .broken").length == 1`)
	}
}

// A cluster with users requires a login. Users see the locks that their roles allow, and may break them.
func TestLogin(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	address := f.startConsole(false)
	f.claim(f.space.Queue("orders/eu/1"), "payments:1", 0, nil, "")
	f.claim(f.space.Queue("orders/eu/1"), "payments:2", 0, nil, "")
	f.claim(f.space.Queue("billing/payouts"), "payouts:1", 0, nil, "")
	f.enableUsers()

	defer http.DefaultClient.CloseIdleConnections()
	resp, err := http.Get(address + "/console")
	if err != nil || resp.Body.Close() != nil || resp.StatusCode != http.StatusUnauthorized || resp.Header.Get("WWW-Authenticate") == "" {
		t.Fatalf("without a login: %v, %v, want status 401 and a question for one", resp, err)
	}

	b := newBrowser(t)
	b.open(strings.Replace(address, "//", "//root:secret@", 1) + "/console")
	b.awaitTrue(`document.querySelectorAll("td.name").length == 2`)

	b.open(strings.Replace(address, "//", "//mara:word@", 1) + "/console")
	b.awaitTrue(`document.querySelector(".live").textContent.startsWith("mara at") && document.querySelectorAll("td.name").length == 1`)

	b.click("td.name a")
	b.awaitTrue(`document.querySelector(".choices a").textContent.startsWith("Take it away now")`)
	b.click(".choices a")
	b.awaitTrue(`document.querySelector(".ask button")`)
	b.typeInto("input[name=reason]", "it hangs")
	b.click(".ask button")
	b.awaitText(".events .broken", "by user mara")

	// The lock's page shows the same event, so the text alone does not prove that the history has loaded.
	b.click(`nav a[href$=history]`)
	b.awaitTrue(`location.pathname.endsWith("/history") && document.readyState == "complete"`)
	b.awaitText("#events", "it hangs")
	b.wantNoText("payouts")

	b.open(strings.Replace(address, "//", "//mara:word@", 1) + "/console/history?of=billing/payouts")
	b.awaitText("h1", "Your roles do not allow")
}

// Holders and waiters are shown with their users, whatever they call themselves.
func TestUserBesideOwner(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	address := strings.Replace(f.startConsole(false), "//", "//root:secret@", 1)
	f.enableUsers()
	for _, claim := range [][3]string{{"mara", "word", "billing:1 user root"}, {"root", "secret", "payments:2"}} {
		etcd, err := clientv3.New(clientv3.Config{Endpoints: f.etcd.Endpoints(), Username: claim[0], Password: claim[1]})
		require.NoError(t, err)
		defer etcd.Close()
		f.etcd = etcd
		f.claim(f.space.Queue("orders/eu/1"), claim[2], time.Minute, nil, "")
	}

	const users = `[...document.querySelectorAll("%s .user")].map(e => e.innerText).join() == "user mara,user root"`
	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open(address + "/console?q=mara")
	b.awaitTrue(fmt.Sprintf(users, ".locks"))
	b.wantFit("the list", 1280)
	b.screenshot("users-list")

	b.click("td.name a")
	b.awaitTrue(fmt.Sprintf(users, ".claims"))
	b.awaitTrue(fmt.Sprintf(users, ".reason"))
	b.wantFit("the lock", 1280)
	b.screenshot("users-lock")
}

// Names are untrusted: foreign clients can put anything in a queue.
func TestHostileName(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	const name = `<script>alert(1)</script>/..%2f&a="'`
	f.claim(f.space.Queue(name), `<img src=x onerror=alert(2)>`, 0, map[string]string{"</td>": "<b>"}, "")

	b := newBrowser(t)
	b.open(f.startConsole(true) + "/console")
	b.awaitTrue(fmt.Sprintf(`document.querySelector("td.name").innerText == %q`, name))

	b.click("td.name a")
	b.awaitTrue(fmt.Sprintf(`document.querySelector("h1").innerText == %q`, name+" is held"))
	if n := do(b, chromedp.Evaluate[int](`document.querySelectorAll("img, script:not([src])").length`)); n != 0 {
		t.Errorf("the page has %d elements that a name has brought", n)
	}
}

// A hundred thousand locks collapse into a short page, in which a search finds any one of them.
func TestManyLocks(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	const all, batch, perLease = 100_000, 100, 10_000
	var lease clientv3.LeaseID
	for first := 0; first < all; first += batch {
		if first%perLease == 0 {
			lease = f.newLease(t.Context(), 600)
		}
		var puts []clientv3.Op
		for i := first; i < first+batch; i++ {
			key := fmt.Sprintf("%s%x-0", f.space.Queue(fmt.Sprintf("orders/%02d/%d", i%50, i)), int64(lease))
			puts = append(puts, clientv3.OpPut(key, `{"owner":"payments:1","mode":"exclusive"}`, clientv3.WithLease(lease)))
		}
		require.NoError(t, require.ErrOf(f.etcd.Txn(t.Context()).Then(puts...).Commit()))
	}

	b := newBrowser(t)
	address := f.startConsole(false)
	b.open(address + "/console")
	b.awaitTrue(`document.querySelector("h1").textContent.startsWith("100,000 locks are held.")`)

	b.open(address + "/console?in=orders/")
	b.awaitTrue(`document.querySelectorAll("td.name").length == 50`)
	b.typeInto("input[type=search]", "/99999")
	b.awaitTrue(`document.querySelectorAll("td.name").length == 1 && document.querySelector("td.name").innerText == "orders/49/99999"`)
}
