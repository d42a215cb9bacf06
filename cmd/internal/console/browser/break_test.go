package browser

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// submitBreak submits the form that is open, and waits for the page that follows.
func (b *browser) submitBreak(reason string) {
	b.Helper()
	b.fill("reason", reason)
	do(b, chromedp.Evaluate[bool](`window.submitted = true`))
	b.click(".ask button")
	b.awaitTrue(`!window.submitted && document.readyState == "complete"`)
}

// wantFormAgain checks what the page says about a break, and that it has kept the reason.
func (b *browser) wantFormAgain(headline, cause, reason string) {
	b.Helper()
	b.wantText("h1", headline)
	b.wantText(".reason", cause)
	b.wantValue("reason", reason)
}

// reopenAt opens the present page at another console.
func (b *browser) reopenAt(present, other string) {
	b.Helper()
	b.open(strings.Replace(do(b, chromedp.Evaluate[string](`location.href`)), present, other, 1))
}

func (f *fixture) wantHolder(name, want string) {
	f.Helper()
	info := require.Must(f.newClient("observer").Inspect(f.Context(), name))(f)
	if len(info.Holders) != 1 || info.Holders[0].Owner != want {
		f.Fatalf("got the holders %+v, want %s", info.Holders, want)
	}
}

// A break that fails says whether the lock was broken, and keeps its reason. Reloading that page breaks nothing.
func TestFailedBreak(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	for _, owner := range []string{"first:1", "second:2"} {
		f.claim(f.space.Queue("deploy"), owner, 0, nil, "")
	}
	address := f.startConsoleWith(client.Config{RequestTimeout: require.Timeout})

	// Only the console whose writes hang has a short timeout, since any request can take a second on a busy machine.
	var faults grpcfault.Injector
	writes := faults.Set(grpcfault.All, grpcfault.Writes, grpcfault.Hang)
	hanging := f.startConsoleWith(client.Config{DialOptions: faults.DialOptions(), RequestTimeout: time.Second})

	b := newBrowser(t)
	b.open(address + "/lock?name=deploy")
	b.click(".claims a")
	for _, c := range []struct{ reason, cause string }{
		{" ", "The reason is blank"},
		{strings.Repeat("é", 300), "at most 512"},
		{"INC-7\thangs <b>&\"", "tab"},
	} {
		b.submitBreak(c.reason)
		b.wantFormAgain("deploy was not broken.", c.cause, c.reason)
		b.wantText(".ask h2", "Take deploy from first:1?")
	}
	b.wantFitEverywhere("break-refused")

	// The write gets no answer. A later attempt that certainly fails does not settle that.
	const reason, unknown = "INC-7 hangs", "It is not known whether deploy was broken."
	b.reopenAt(address, hanging)
	require.Eventually(t, time.Minute, time.Millisecond, "a break gets as far as its write", func() bool {
		b.submitBreak(reason)
		return len(writes.Taken()) > 0
	})
	b.wantFormAgain(unknown, "did not confirm", reason)
	b.wantFitEverywhere("break-unknown")
	b.reopenAt(hanging, address)
	do(b, chromedp.Reload())
	b.wantFormAgain(unknown, "did not confirm", reason)
	f.wantHolder("deploy", "first:1")
	b.submitBreak(" ")
	b.wantFormAgain(unknown, "The reason is blank", " ")

	again := do(b, chromedp.Evaluate[string](`location.href`))
	b.reopenAt(address, f.startConsole(false)+"/console")
	b.submitBreak(reason)
	b.awaitText(".reason", "--console-break")
	b.wantValue("reason", reason)

	b.open(again)
	b.submitBreak(reason)
	b.wantText(".reason b", "second:2")

	b.open(again)
	b.submitBreak(reason)
	b.wantFormAgain("deploy had already been broken.", "changed nothing", reason)
	f.wantHolder("deploy", "second:2")

	// A form that is open keeps its text when the holder goes away.
	b.open(address + "/lock?name=deploy")
	b.click(".claims a")
	b.fill("reason", reason)
	require.Must(f.etcd.Revoke(t.Context(), f.leases["second:2"]))(t)
	b.awaitText(".ask h2", "does not hold deploy")
	b.wantValue("reason", reason)
	b.wantFitEverywhere("break-too-late")
}

// A break would hand the lock to a waiter that has stopped, so the form warns of that.
func TestBreakBeforeAStoppedWaiter(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	b := newBrowser(t)
	address := f.startConsole(true)
	queue := f.space.Queue("-dash")
	f.claim(queue, "first:1", 0, nil, "")

	lease := require.Must(f.etcd.Grant(t.Context(), 60))(t).ID // overdue after 21 s, which leaves a busy machine 39 s
	f.put(queue, "second:2", 0, nil, "", lease)
	b.open(address + "/console/lock?name=-dash")
	b.click(".claims a")
	b.awaitText(".ask", "second:2 is next in line.")
	b.awaitText(".ask .warn", "It has stopped renewing its session")
	b.wantText(".claims .warn", "Next, renewal overdue")
	b.wantFitEverywhere("break-stopped-waiter")

	require.Must(f.etcd.KeepAliveOnce(t.Context(), lease))(t)
	b.awaitTrue(`!document.querySelector(".ask .warn, .claims .warn")`)
	b.wantText(".ask", "second:2 is next in line.")

	b.reopenAt(address, f.startConsole(false))
	token := do(b, chromedp.Evaluate[string](`document.querySelector(".claims .token").textContent`))
	b.wantText(".ask", "fencelock break --token "+token+" --reason '…' -- -dash")
}

// Without a quorum, the form stays open with its text, and comes back after it has been submitted.
func TestBreakWithoutAQuorum(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	f.claim(f.space.Queue("orders/1"), "first:1", 0, nil, "")
	f.enableUsers()
	address := f.startConsoleWith(client.Config{RequestTimeout: time.Second})
	as := func(login string) string { return strings.Replace(address, "//", fmt.Sprintf("//%s@", login), 1) }

	const reason = "INC-7 hangs"
	b := newBrowser(t)
	b.open(as("mara:word") + "/lock?name=orders/1")
	b.click(".claims a")
	b.typeInto("input[name=reason]", reason)

	// The text also outlasts an error page.
	root := require.Must(clientv3.New(clientv3.Config{Endpoints: f.cluster.Endpoints(), Username: "root", Password: "secret"}))(t)
	require.Must(root.UserRevokeRole(t.Context(), "mara", "orders"))(t)
	b.awaitText("h1", "Your roles")
	require.Must(root.UserGrantRole(t.Context(), "mara", "orders"))(t)
	require.NoError(t, root.Close())
	do(b, chromedp.Evaluate[bool](`connect() ?? true`))
	b.awaitText("h1", "is held")
	b.wantValue("reason", reason)

	f.cluster.Kill(1)
	f.cluster.Kill(2)

	// A user who has not logged in yet gets no further than the gateway.
	other := &http.Client{Jar: require.Must(cookiejar.New(nil))(t)}
	var login sync.WaitGroup
	defer login.Wait()
	login.Go(func() {
		defer other.CloseIdleConnections()
		resp, err := other.PostForm(as("root:secret")+"/break", url.Values{"name": {"orders/1"}, "token": {"1"}, "reason": {reason}})
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()
		page, _ := io.ReadAll(resp.Body)
		if resp.Request.Method != http.MethodGet || !strings.Contains(string(page), `value="`+reason) {
			t.Errorf("got this page from a %s, want a redirect to the form: %s", resp.Request.Method, page)
		}
	})

	b.awaitText("h1", "was held")
	b.awaitText("#outage", "last known state")
	b.wantInViewAtTheEnd("#outage")
	b.wantValue("reason", reason)
	b.wantFitEverywhere("break-in-outage")

	b.submitBreak(reason)
	b.wantFormAgain("orders/1 was not broken.", "quorum", reason)

	login.Wait()
	f.cluster.Kill(0)
	do(b, chromedp.Reload())
	b.wantFormAgain("orders/1 was not broken.", "quorum", reason)
}
