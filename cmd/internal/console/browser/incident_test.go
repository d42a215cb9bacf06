package browser

import (
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/console"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/internal/admin"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/netfault"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// serveConsole serves a console as "fencelock console" does, and returns its host and port.
func serveConsole(t *testing.T, cfg client.Config) string {
	t.Helper()
	pages := require.Must(console.New(console.Config{Client: cfg}))(t)
	api := require.Must(gateway.New(gateway.Config{Client: cfg, Console: pages, ConsoleOnly: true}))(t)
	server := httptest.NewServer(api)
	t.Cleanup(func() {
		require.NoError(t, api.Close())
		server.Close()
		require.NoError(t, pages.Close())
	})
	return server.Listener.Addr().String()
}

// securedCluster has TLS, and the user mara, who may use the locks below three prefixes.
type securedCluster struct {
	*clustertest.Cluster
	root     *client.Client
	operator *admin.Client
	space    keys.Space
	console  string // the address of a console, with mara's login
}

func newSecuredCluster(t *testing.T, members int, loginTTL time.Duration) *securedCluster {
	t.Helper()
	ctx, dir := t.Context(), t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"127.0.0.1"}, Clients: []string{"root"}, JWT: true}))(t)

	c := &securedCluster{space: require.Must(keys.NewSpace(""))(t)}
	c.Cluster = clustertest.StartConfig(t, clustertest.Config{Members: members, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ClientTLS = cluster.TLS{CertFile: file("127.0.0.1.pem"), KeyFile: file("127.0.0.1.key")}
		cfg.ClientTLS.CAFile = file("ca.pem")
		cfg.ClientTLS.ClientCertAuth = true
		cfg.AuthTokens = cluster.AuthTokens{KeyFile: file("jwt.key"), TTL: loginTTL}
	}})

	cfg := client.Config{Endpoints: c.Endpoints()}
	cfg.TLSFiles = client.TLSFiles{CACert: file("ca.pem"), Cert: file("root.pem"), Key: file("root.key")}
	c.root = require.Must(client.New(cfg))(t)
	t.Cleanup(func() { _ = c.root.Close() })

	c.operator = admin.New(admin.Config{Etcd: c.root.Etcd(), Timeout: require.Timeout})
	require.NoError(t, c.operator.AddUser(ctx, "root", "secret"))
	require.NoError(t, c.operator.AddUser(ctx, "mara", "word"))
	for _, prefix := range []string{"billing/", "orders/", "search/"} {
		require.NoError(t, c.operator.Grant(ctx, "mara", c.space, prefix, admin.ReadOnly, nil))
	}
	require.NoError(t, c.operator.EnableAuth(ctx))

	c.console = "http://mara:word@" + serveConsole(t, cfg) + console.Path
	return c
}

func (c *securedCluster) breakLock(t *testing.T, name string) {
	t.Helper()
	held := require.Must(c.root.Acquire(t.Context(), name, client.Options{Labels: map[string]string{"ticket": "INC-42"}}))(t)
	require.NoError(t, c.root.Break(t.Context(), client.Claim{Lock: name, Token: held.Token()}, "it hangs"))
}

// recordTexts makes the page remember every text that it shows from now on, however briefly.
func (b *browser) recordTexts() {
	b.Helper()
	b.awaitTrue(`document.readyState == "complete"`)
	do(b, chromedp.Evaluate[bool](`
		window.shown = ""
		new MutationObserver(() => shown += document.body.innerText)
			.observe(document.body, {subtree: true, childList: true, characterData: true})
		true`))
}

// wantNeverShown checks that the page has not been reloaded since recordTexts, and has shown none of the texts.
func (b *browser) wantNeverShown(texts ...string) {
	b.Helper()
	for _, text := range texts {
		if do(b, chromedp.Evaluate[bool](fmt.Sprintf(`shown.includes(%q)`, text))) {
			b.Errorf("the page has said %q", text)
		}
	}
}

// An open page does not take its expired login for the silence of the members, and comes back with them.
func TestOutageOutlastsTheLogin(t *testing.T) {
	t.Parallel()
	c := newSecuredCluster(t, 3, 4*time.Second)
	c.breakLock(t, "orders/1")

	members, history := newBrowser(t), newBrowser(t)
	members.emulate(1280, "light")
	members.open(c.console + "/cluster")
	history.open(c.console + "/history")
	for _, b := range []*browser{members, history} {
		b.awaitText("nav", "3 of 3 responding")
		b.recordTexts()
	}

	c.Kill(1)
	c.Kill(2)
	for _, b := range []*browser{members, history} {
		b.awaitText("h1", "You cannot log in without a quorum. At least one member is responding")
	}
	members.screenshot("login-without-quorum")

	c.Restart()
	c.breakLock(t, "search/1")
	members.awaitText("h1", "The cluster has a quorum.")
	history.awaitText("h1", "2 breaks under billing/, orders/ and search/")
	for _, b := range []*browser{members, history} {
		b.wantNeverShown("No member is responding", "0 of 3 responding", "connection was lost", "is wrong")
	}
}

// A hung leader slows down every read for a moment, which must not make the page wait longer for the next one.
func TestHungLeaderAndHungConsole(t *testing.T) {
	t.Parallel()
	var proxies []*netfault.Proxy
	var endpoints []string
	c := clustertest.StartConfig(t, clustertest.Config{Edit: func(_ int, cfg *cluster.Config) {
		proxy := netfault.New(t, cfg.ListenClient[0])
		proxies, endpoints = append(proxies, proxy), append(endpoints, proxy.Addr())
		cfg.AdvertiseClient = []string{proxy.Addr()}
	}})
	toConsole := netfault.New(t, serveConsole(t, client.Config{Endpoints: endpoints}))

	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open("http://" + toConsole.Addr() + "/console/history")
	b.awaitText("nav", "3 of 3 responding")
	b.awaitUpdate()

	// To everyone else, this is what a process looks like after SIGSTOP.
	leader := c.Leader(t.Context())
	proxies[leader].Stall()
	c.Cut(leader)
	hung := time.Now()
	b.awaitText("nav .warn", "2 of 3 responding")
	if took := time.Since(hung); took > 18*time.Second { // a snapshot may be reused for 20 s
		t.Errorf("got the warning after %v, want a few seconds", took)
	}

	// The console may be part of the member that hangs.
	toConsole.Stall()
	hung = time.Now()
	b.awaitText(".lost", "Not live: the console is not responding. Showing the state as of ")
	if took := time.Since(hung); took > 30*time.Second { // the script replaces a silent stream after 40 s
		t.Errorf("got the warning after %v, want a few seconds", took)
	}
	b.screenshot("console-hangs")
	toConsole.Pass()
	b.awaitTrue(`!document.querySelector(".lost, .old")`)

	// It takes several timeouts to establish that no member answers. The page does not look current until then.
	for _, proxy := range proxies {
		proxy.Stall()
	}
	b.awaitText(".lost", "Not live: the console is waiting for the cluster.")
}

// The history covers all that its viewer may read, and says what that is.
func TestHistoryOfSeveralPrefixes(t *testing.T) {
	t.Parallel()
	c := newSecuredCluster(t, 1, time.Hour)
	for _, name := range []string{"orders/eu/1", "search/1", "secret/1"} {
		c.breakLock(t, name)
	}

	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open(c.console + "/history")
	b.awaitText("h1", "2 breaks under billing/, orders/ and search/ in the last 24 hours.")
	b.wantNoText("secret")
	b.wantFitEverywhere("history-prefixes")

	b.open(c.console + "/history?of=orders")
	b.awaitText("h1", "1 break under orders/ in the last 24 hours.")

	// This could also be the name of one of her locks.
	b.open(c.console + "/history?of=orders/eu&show=breaks")
	b.awaitText("h1", "No breaks for the lock orders/eu in the last 24 hours.")
	b.wantFitEverywhere("history-name")
	b.click("#below a")
	b.awaitText("h1", "1 break under orders/eu/ in the last 24 hours.")

	// A page that is open takes in a prefix that is granted.
	b.open(c.console + "/history?show=breaks")
	b.recordTexts()
	b.awaitUpdate()
	require.NoError(t, c.operator.Grant(t.Context(), "mara", c.space, "secret/", admin.ReadOnly, nil))
	b.awaitText("h1", "3 breaks under billing/, orders/, search/ and secret/")
	b.wantNeverShown("connection was lost", "2 breaks under billing/, orders/, search/ and secret/")

	// A break has the labels of its claim, although the acquisition is not listed.
	b.wantText(".events .broken", "labels: ticket=INC-42")
	b.wantFitEverywhere("history-breaks")
}

// A value leaves the page together with the right to read it, and the page says why.
func TestRightsEndWhileARecordIsShown(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c := newSecuredCluster(t, 1, time.Hour)
	const value = "11,000 EUR"
	require.Must(c.root.Etcd().Put(ctx, c.space.Record("orders/1", "total"), value))(t)

	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open(c.console + "/lock?name=orders/1&record=total")
	b.awaitText("#revealed pre", value)
	b.recordTexts()

	// Losing another prefix does not end this page.
	require.NoError(t, c.operator.Revoke(ctx, "mara", c.space, "billing/"))
	require.Must(c.root.Etcd().Put(ctx, c.space.Record("orders/1", "total"), value+", paid"))(t)
	b.awaitText("#revealed pre", "paid")
	b.wantNeverShown("Your roles do not give")

	require.NoError(t, c.operator.Revoke(ctx, "mara", c.space, "orders/"))
	b.awaitText("h1", "Your roles do not give you access to this page.")
	b.wantNoText(value)
	b.screenshot("revoked")

	require.NoError(t, c.operator.Grant(ctx, "mara", c.space, "orders/", admin.ReadOnly, nil))
	b.awaitText("#revealed pre", value)

	require.NoError(t, c.operator.SetPassword(ctx, "mara", "other"))
	b.awaitText("h1", "Your password or token is wrong, or no longer valid.")
	b.wantNoText(value)
	b.screenshot("password-changed")

	// A tab in the background has no open stream, so it learns the reason when it connects.
	do(b, chromedp.Evaluate[bool](`document.querySelector("h1").textContent = "stale"; connect(); true`))
	b.awaitText("h1", "no longer valid")
	b.wantNeverShown("connection was lost")
}
