package browser

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/test/grpcfault"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startConsoleWith serves a console that allows breaks, and reaches the cluster as cfg says. It returns the console's address.
func (f *fixture) startConsoleWith(cfg client.Config) string {
	f.Helper()
	cfg.Endpoints = f.cluster.Endpoints()
	pages := require.Must(console.New(console.Config{Client: cfg, Break: true}))(f)
	api := require.Must(gateway.New(gateway.Config{Client: cfg, Console: pages}))(f)

	server := httptest.NewServer(api)
	f.Cleanup(func() {
		require.NoError(f, api.Close())
		server.Close()
		require.NoError(f, pages.Close())
	})
	return server.URL + console.Path
}

// wantText checks, without waiting for an update, that the first element that a selector matches contains a text.
func (b *browser) wantText(selector, text string) {
	b.Helper()
	got := do(b, chromedp.Evaluate[string](fmt.Sprintf(`document.querySelector(%q)?.innerText ?? ""`, selector)))
	if !strings.Contains(got, text) {
		b.Errorf("%s: got %q, want %q", selector, got, text)
	}
}

// A name leads to whatever has that name, and nothing that is in use is called free.
func TestFindByName(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	f.claim(f.space.Queue("accounts/4217"), "ledger:1", 0, nil, "")
	f.claim(f.space.Queue("orders/1"), "payments:1", 0, nil, "")
	for i := range 120 { // more matches than rows, all of which sort first
		f.claim(f.space.Queue(fmt.Sprintf("a/%d/orders/1", i)), "payments:1", 0, nil, "")
	}
	require.Must(f.newClient("ann:1").Semaphore("uploads", 1).Acquire(t.Context(), client.Options{}))(t)
	writer := require.Must(f.newClient("ben:2").Lock(t.Context(), "uploads"))(t)
	require.Must(writer.KV().Put(t.Context(), "quota", []byte("7")))(t)
	require.NoError(t, writer.Unlock(t.Context()))

	b := newBrowser(t)
	address := f.startConsoleWith(client.Config{})
	for _, c := range []struct{ page, selector, want string }{
		{"?q=accounts/42", "#unlisted a", "accounts/42"},
		{"?q=+accounts/42%09", "#unlisted a", "accounts/42"},
		{"?q=accounts/4217+", ".locks", "ledger:1"},
		{"?q=accounts/4217&in=orders/", ".locks", "ledger:1"},
		{"?q=accounts/4217&kind=semaphore", ".locks", "ledger:1"},
		{"?q=ledger&in=orders/", "#elsewhere", "1 more matches outside"},
		{"?q=uploads+&in=orders/", ".locks", "1 of 1 permits"},
		{"?q=orders/1", `.locks a[href$="name=orders%2F1"]`, "orders/1"},
		{"/lock?name=uploads", ".reason", "1 of 1 permits are taken."},
		{"/lock?name=accounts/4217&kind=semaphore", ".related", "The lock with the same name is in use."},
		{"/lock?name=accounts/4217+", "h1", `"accounts/4217 " is free`},
		{"/history?of=accounts/4217%E2%80%8B", "h1", "for the lock accounts/4217 "},
		{"/lock?name=accounts/4217+", `#events a[href*="exact=1&of=accounts%2F4217+"]`, "Full history"},
		{"/lock?name=two++spaces", ".facts", "fencelock inspect 'two  spaces'"},
		{"/lock?name=-dash", ".facts", "fencelock inspect -- -dash"},
		{"/lock?name=-dash&kind=semaphore", ".facts", "fencelock semaphore -- -dash"},
		{"/lock?name=accounts", ".related", "It is a prefix of 1 name that is in use."},
	} {
		b.open(address + c.page)
		b.wantText(c.selector, c.want)
		if c.selector == ".locks" {
			b.wantNoText("Free locks")
		}
	}

	b.open(address + "?in=accounts/")
	b.typeInto("input[type=search]", "accounts/42")
	b.awaitText("#unlisted", "accounts/42")
	b.wantFitEverywhere("search")
	b.click("#unlisted a")
	b.awaitText("h1", "accounts/42 is free")

	// The semaphore does not hide the lock of the same name, or its records.
	b.open(address + "/lock?name=uploads")
	b.click(".related a")
	b.awaitText("h1", "uploads is free as a lock")
	b.wantText(".related", "The semaphore with the same name is in use.")
	b.wantFitEverywhere("namesake")
	b.click(".records a")
	b.awaitText("#revealed pre", "7")
}

// However long the console reuses its list of locks, a lock's page and the pages after a break are up to date.
func TestBreakWhileReadsAreSlow(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	for _, owner := range []string{"first:1", "second:2", "third:3"} {
		f.claim(f.space.Queue("deploy"), owner, 0, nil, "")
	}

	var listings atomic.Int32 // the first two are slow, so the second is reused for 10 s
	delay := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, send grpc.UnaryInvoker,
		opts ...grpc.CallOption,
	) error {
		if strings.HasSuffix(method, "LeaseTimeToLive") && listings.Add(1) <= 2 {
			time.Sleep(500 * time.Millisecond)
		}
		return send(ctx, method, req, reply, cc, opts...)
	}
	b := newBrowser(t)
	address := f.startConsoleWith(client.Config{DialOptions: grpcfault.Intercept(delay)})

	b.open(address + "/lock?name=deploy")
	require.Eventually(t, time.Minute, 50*time.Millisecond, "the locks are listed again", func() bool { return listings.Load() >= 2 })
	operator := f.newClient("operator")
	holder := require.Must(operator.Inspect(t.Context(), "deploy"))(t).Holders[0]
	require.NoError(t, operator.Break(t.Context(), client.Claim{Lock: "deploy", Token: holder.Token}, "from a shell"))
	f.claim(f.space.Queue("new"), "fourth:4", 0, nil, "")

	b.open(address + "/lock?name=new")
	b.wantText("h1", "new is held")
	b.open(address + "/lock?name=deploy")
	b.wantText(".claims tbody tr", "second:2")

	b.click(".claims a")
	b.typeInto("input[name=reason]", "it hangs")
	b.click(".ask button")
	b.awaitTrue(`!location.search.includes("break") && document.readyState == "complete"`)
	b.wantText(".claims tbody tr", "third:3")
	b.open(address)
	b.wantText(".locks .who", "third:3")
}

// Any record can be opened by its key, even if it is not among those that are listed.
func TestRecordByKey(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	for i := range 12 {
		f.putRecord("accounts/42", fmt.Sprintf("entry/%02d", i), fmt.Sprint("amount ", i))
	}

	b := newBrowser(t)
	address := f.startConsoleWith(client.Config{})
	for _, c := range []struct{ key, selector, want string }{
		{"entry/12", "#records .notice", `The record "entry/12" does not exist.`},
		{strings.Repeat("k", 1025), "#records .notice", "at most 1,024"},
		{"entry/10 ", "#revealed", "amount 10"},
		{"entry/11", "#revealed", "amount 11"},
	} {
		b.open(address + "/lock?name=accounts/42")
		b.wantNoText("amount")
		b.fill("record", c.key)
		b.click("#records button")
		b.awaitText(c.selector, c.want)
		b.wantValue("record", c.key)
	}
	b.wantFitEverywhere("record-by-key")
}

// fill puts text into a field, as pasting does.
func (b *browser) fill(name, text string) {
	b.Helper()
	b.awaitTrue(fmt.Sprintf(`document.readyState == "complete" && document.querySelector("input[name=%s]")`, name))
	const paste = `(field => { field.value = %q; return field.dispatchEvent(new Event("input", {bubbles: true})) })
		(document.querySelector("input[name=%s]"))`
	do(b, chromedp.Evaluate[bool](fmt.Sprintf(paste, text, name)))
}

func (b *browser) wantValue(name, want string) {
	b.Helper()
	b.awaitTrue(`document.readyState == "complete"`)
	got := do(b, chromedp.Evaluate[string](fmt.Sprintf(`document.querySelector("input[name=%s]")?.value ?? "no field"`, name)))
	if got != want {
		b.Errorf("the field %s: got %q, want %q", name, got, want)
	}
}
