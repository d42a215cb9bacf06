package browser

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Without a quorum, users who were already logged in can still open the pages. Nobody else can log in.
func TestUsersWithoutAQuorum(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	f.claim(f.space.Queue("orders/1"), "payments:1", 0, nil, "")
	f.claim(f.space.Queue("billing/payouts"), "payouts:1", 0, nil, "")
	f.enableUsers()
	address := f.startConsole(false)

	as := func(login string) string { return strings.Replace(address, "//", "//"+login+"@", 1) }
	get := func(login string) (status int, page string) {
		resp, err := http.Get(as(login) + "/console")
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		if kind := resp.Header.Get("Content-Type"); !strings.HasPrefix(kind, "text/html") {
			t.Errorf("%s: got %s, want a page: %s", login, kind, body)
		}
		return resp.StatusCode, string(body)
	}
	defer http.DefaultClient.CloseIdleConnections()

	b := newBrowser(t)
	b.emulate(1280, "light")
	b.open(as("mara:word") + "/console")
	b.awaitText(".locks", "payments:1")
	b.awaitUpdate()

	f.cluster.Kill(1)
	f.cluster.Kill(2)
	expired := time.Now().Add(30 * time.Second) // the gateway's loginTTL
	b.awaitText("#outage", "No quorum")
	b.awaitTrue(fmt.Sprint("Date.now() > ", expired.UnixMilli()))

	// If the console fails too, the notice gives the time of the last read, and not of the last update.
	b.awaitTrue(`(() => {
		markAsOld("of a test")
		const [, read] = document.querySelector("#outage").textContent.match(/ from ([^,]+),/)
		return document.querySelector(".lost").textContent.includes("as of " + read)
	})()`)

	b.click("#outage a")
	b.awaitText(".todo", "Start m1 and m2")
	for _, page := range []struct{ name, path, selector, text string }{
		{"locks", "/", "h1", "1 lock was held. Its current state is unknown."},
		{"lock", "/lock?name=orders/1", "h1", "was held"},
		{"history", "/history", "#events", "payments:1"},
		{"cluster", "/cluster", "h1", "No quorum: 1 of 3 members is responding"},
	} {
		b.open(as("mara:word") + "/console" + page.path)
		b.awaitText(page.selector, page.text)
		b.wantNoText("payouts")
		b.screenshot("no-quorum-user-" + page.name)
	}

	for _, login := range []string{"mara:guess", "root:secret"} {
		if status, page := get(login); status != http.StatusServiceUnavailable || !strings.Contains(page, "password requires a quorum") {
			t.Errorf("%s: got %d, want 503 and the reason: %s", login, status, page)
		}
	}

	// A member's own console dies with it. The page must not go on saying that the member responds.
	survivor := f.startGateway(false)
	b.open(strings.Replace(survivor.URL, "//", "//root:secret@", 1) + "/console")
	b.awaitText("h1", "At least one member is responding")
	b.recordTexts()
	b.awaitUpdate()
	b.wantNeverShown("connection was lost")
	require.NoError(t, survivor.Listener.Close())
	survivor.CloseClientConnections()
	b.awaitText(".lost", "Not live: the connection was lost.")
	b.screenshot("login-not-live")

	f.cluster.Restart()
	root, err := client.New(client.Config{Endpoints: f.cluster.Endpoints(), Username: "root", Password: "secret"})
	require.NoError(t, err)
	defer root.Close()
	require.NoError(t, require.ErrOf(root.Etcd().UserChangePassword(t.Context(), "mara", "other")))

	for login, want := range map[string]int{"mara:word": http.StatusUnauthorized, "mara:other": http.StatusOK} {
		require.Eventually(t, time.Minute, 100*time.Millisecond, fmt.Sprint(login, " gets ", want), func() bool {
			status, _ := get(login)
			return status == want
		})
	}
}
