package browser

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// addServices adds the locks, permits and leaderships of a dozen services.
func (f *fixture) addServices() {
	f.Helper()
	f.claim(f.space.Queue("billing/close-month"), "ledger-batch-0:17", 41*time.Minute, nil, "")
	f.claim(f.space.Queue("billing/dunning"), "dunning-6f4b:88", 12*time.Minute, nil, "")
	f.claim(f.space.Queue("billing/payouts"), "payouts-9d0e:5512", 2*time.Minute, nil, "")
	f.claim(f.space.Queue("cron/backup/ledger"), "backup-0:3", 34*time.Minute, nil, "")
	f.claim(f.space.Queue("cron/digest/weekly"), "mailer-1:640", 19*time.Minute, nil, "")
	f.claim(f.space.Queue("cron/metrics/rollup"), "rollup-0:12", time.Minute, nil, "")
	f.claim(f.space.Queue("cron/reports/daily"), "reports-77a:31", 36*time.Minute, nil, "")
	f.claim(f.space.Queue("deploy/billing"), "ci-runner-02:1175", 3*time.Minute, map[string]string{"job": "8790"}, "")
	f.claim(f.space.Queue("deploy/payments"), "ci-runner-08:2087", 2*time.Minute, map[string]string{"job": "8807"}, "")
	f.claim(f.space.Queue("search/synonyms"), "search-0:55", 6*time.Second, nil, "")
	f.claim(f.space.Queue("billing/close-month"), "dunning-6f4b:88", 9*time.Minute, nil, "")
	f.claim(f.space.Queue("billing/close-month"), "reports-77a:31", 5*time.Minute, nil, "")

	for i := range 230 {
		name := fmt.Sprintf("orders/%s/%d", []string{"eu", "eu", "us"}[i%3], 77000+i*7)
		f.claim(f.space.Queue(name), "payments-7c9f:4121", time.Duration(i)*time.Second, nil, "")
	}

	f.claim(f.space.Queue("leaders/billing"), "scheduler-2:901", 6*24*time.Hour, nil, "10.0.4.2:8080")
	f.claim(f.space.Queue("leaders/billing"), "scheduler-0:884", 6*24*time.Hour, nil, "10.0.4.3:8080")
	f.claim(f.space.Queue("leaders/cron"), "cron-1:204", 17*time.Hour, nil, "10.0.4.7:8080")

	f.hold("deploy/search", "mara.k", "Reindex is running, please leave it")
	require.NoError(f, require.ErrOf(f.etcd.Put(f.Context(), f.space.Limit("search/import"), "5")))
	for i := range 3 {
		f.claim(f.space.Permits("search/import"), fmt.Sprintf("import-%d:%d", i, 410+i), 14*time.Minute, nil, "")
	}
}

// playIncident fills a cluster with a dozen services, and ends with a lock that is stuck.
func (f *fixture) playIncident(b *browser, url string) {
	f.Helper()
	const stuck = "deploy/checkout"
	lock := func(owner string) *client.Lock {
		l, err := f.newClient(owner).Lock(f.Context(), stuck)
		if err != nil {
			f.Error(err)
		}
		return l
	}
	awaitHeldFor := func(seconds int) {
		const match = `document.querySelector(".reason").textContent.match(/for \D*(\d+) (s|min)/)`
		b.awaitTrue(fmt.Sprintf(`(m => m[2] == "min" || m[1] >= %d)(%s)`, seconds, match))
	}

	// The first holder releases the lock normally.
	first := lock("ci-runner-07:1893")
	f.addServices()
	b.open(url + "/console/lock?name=" + stuck)
	awaitHeldFor(5)
	second := make(chan *client.Lock)
	go func() { second <- lock("ci-runner-11:3310") }()
	b.awaitTrue(`document.querySelectorAll(".claims .token").length == 2`)
	require.NoError(f, first.Unlock(f.Context()))
	broken := (<-second).Sequencer()
	b.awaitTrue(`document.querySelector(".reason b").textContent.startsWith("ci-runner-11")`)

	// The second holder hangs while others queue up, and an operator breaks its lock.
	working, pause := context.WithCancel(f.Context())
	labels := map[string]string{"job": "checkout-prod#8812", "by": "anselm"}
	f.put(f.space.Queue(stuck), "ci-runner-14:2210", 0, labels, "", f.newLease(working, 60))
	f.claim(f.space.Queue(stuck), "ci-runner-09:3317", 0, nil, "")
	awaitHeldFor(12)
	const reason = "The deploy hangs in its migration, see incident 4711"
	require.NoError(f, f.newClient("mara-laptop:7310").Break(f.Context(), client.Claim{Lock: stuck, Token: broken.Token}, reason))
	f.claim(f.space.Queue(stuck), "release-bot:880", 0, nil, "")
	b.awaitTrue(`document.querySelector(".reason b").textContent.startsWith("ci-runner-14")`)
	awaitHeldFor(22)

	// The third holder stops renewing, and the second attempts a late write.
	pause()
	late, err := f.newClient("ci-runner-11:3310").KV(broken)
	if err == nil {
		_, err = late.Put(f.Context(), "version", []byte("8811"))
	}
	if !errors.Is(err, fencing.ErrStale) {
		f.Fatalf("a write with the broken lock's token: %v, want ErrStale", err)
	}
	b.awaitTrue(`document.querySelector(".facts").innerText.includes("A late write with token ` + broken.Token.String() + `")`)
	b.awaitTrue(`document.title.startsWith("Stuck")`)
}

func TestPages(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	url := f.startConsole(true)
	b := newBrowser(t)
	b.emulate(1280, "light")
	f.playIncident(b, url)

	for _, scheme := range []string{"light", "dark"} {
		for _, width := range []int64{1280, 390} {
			b.emulate(width, scheme)
			for _, page := range []struct{ name, path string }{
				{"locks", ""},
				{"lock", "/lock?name=deploy/checkout"},
				{"history", "/history?of=deploy/"},
				{"cluster", "/cluster"},
				{"hold", "/lock?name=deploy/search"},
				{"semaphore", "/lock?name=search/import&kind=semaphore"},
			} {
				b.open(url + "/console" + page.path)
				b.wantFit(page.name, width)
				size := do(b, chromedp.Evaluate[int](`performance.getEntries().reduce((sum, e) => sum + (e.encodedBodySize ?? 0), 0)`))
				if size > 100_000 {
					t.Errorf("%s takes %d bytes, want at most 100,000", page.name, size)
				}
				b.screenshot(fmt.Sprintf("%s-%s-%d", page.name, scheme, width))
			}
		}
	}
}

// Long names, owners and reasons wrap. Nothing is cut off.
func TestLongTexts(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	name := "tenants/" + strings.Repeat("0f8fad5b", 8) + "/invoices/2026/december/close-the-books"
	owner := "ledger-reconciliation-worker-7c9f6d5b4-x2kqp.eu-central-1.compute.internal:412100"
	reason := strings.Repeat("The reindex is running, so please leave this lock alone. ", 4)

	held, err := f.newClient(owner).Lock(t.Context(), name)
	require.NoError(t, err)
	require.NoError(t, f.newClient(owner).Break(t.Context(), client.Claim{Lock: name, Token: held.Token()}, reason))
	f.hold(name, owner, reason)
	f.claim(f.space.Queue(name), owner+"1", 0, nil, "")
	f.claim(f.space.Queue("a"), "b", 0, map[string]string{"commit": strings.Repeat("0f8fad5b", 5)}, "")
	f.putRun(name, keys.Run{Outcome: keys.Failed, Owner: owner, Error: reason, Schedule: "0,5,10,15,20,25,30,35,40,45,50,55 * * * *"})

	address := f.startConsole(true)
	b := newBrowser(t)
	for page, path := range map[string]string{"locks": "", "jobs": "/jobs", "lock": "/lock?name=" + name, "history": "/history"} {
		b.open(address + "/console" + path)
		b.awaitText("main", strings.TrimSpace(reason))
		for _, width := range []int64{1280, 1001, 761, 390} {
			b.emulate(width, "light")
			b.wantFit(page, width)
			b.screenshot(fmt.Sprintf("long-%s-%d", page, width))
		}
	}
}

// Without a quorum, the pages show the last known state and label it as such. A console that is first opened
// during the outage does not report any lock as free.
func TestNoQuorum(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	f.addServices()
	b := newBrowser(t)
	b.emulate(1280, "light")
	warm := f.startConsole(true)

	b.open(warm + "/console/lock?name=leaders/billing")
	b.awaitText(".reason", "1 other candidate is on standby")
	b.wantNoText("hung", "waiting", "What you can do")
	b.open(warm + "/console/lock?name=deploy/search")
	b.awaitText(".reason", "expires at")

	f.cluster.Kill(1)
	f.cluster.Kill(2)

	const fault = "No quorum: 1 of 3 members is responding, and 2 are needed."
	cold := f.startConsole(true)
	for _, page := range []struct{ name, path, selector, text string }{
		{"locks", "", ".locks", "3 of 5 permits"},
		{"hold", "/lock?name=deploy/search", "h1", "was held manually"},
		{"semaphore", "/lock?name=search/import&kind=semaphore", ".reason", "3 of 5 permits were taken"},
	} {
		b.open(warm + "/console" + page.path)
		b.awaitText("#outage", fault+" This is the last known state, from ")
		b.awaitText(page.selector, page.text)
		b.wantNoText("expires at", "expires in", "What you can do", "Break…", "is stuck")
		if do(b, chromedp.Evaluate[bool](`/until \d/i.test(document.body.innerText)`)) {
			t.Errorf("%s says until when a lock is held, want no time of expiry", page.name)
		}
		b.wantFit(page.name, 1280)
		b.screenshot("no-quorum-warm-" + page.name)

		b.open(cold + "/console" + page.path)
		b.awaitText("#outage", fault)
		b.awaitText("h1", "The locks cannot be read.")
		b.wantNoText("free", "last known state")
		b.screenshot("no-quorum-cold-" + page.name)
	}

	b.click(".reason a")
	b.awaitText("#events", "import-2")
	b.open(warm + "/console/lock?name=deploy/search")
	b.awaitText("#records", "Records cannot be read during the outage.")
	b.open(warm + "/console/history?of=deploy/search")
	b.awaitText("#events", "mara.k")
	b.screenshot("no-quorum-history")
	b.open(warm + "/console/jobs")
	b.awaitText("h1", "The jobs cannot be read.")
	b.open(warm + "/console/cluster")
	b.awaitText(".todo", "Start m1 and m2")
	b.wantNoText("member replace")
	b.screenshot("no-quorum-cluster")

	f.cluster.Restart()
	b.open(warm + "/console/lock?name=deploy/search")
	b.awaitText(".reason", "expires at")
	b.wantNoText("No quorum")
}

// A console that is opened only afterward still shows who held a lock, who broke it, and why.
func TestHistory(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	ctx := t.Context()
	held, err := f.newClient("ann:1").Lock(ctx, "billing/payouts")
	require.NoError(t, err)
	b := newBrowser(t)
	b.open(f.startConsole(false) + "/console/history")
	b.awaitText(".events .acquired", "ann:1")

	moment := time.Now().Add(time.Second).Truncate(time.Second) // the form has whole seconds
	b.awaitTrue(fmt.Sprint("Date.now() > ", moment.UnixMilli()))
	require.NoError(t, f.newClient("eve:3").Break(ctx, client.Claim{Lock: "billing/payouts", Token: held.Token()}, "it hangs"))
	store, err := f.newClient("ann:1").KV(held.Sequencer())
	require.NoError(t, err)
	if _, err := store.Put(ctx, "sum", nil); !errors.Is(err, fencing.ErrStale) {
		t.Fatalf("a write with the broken lock's token: %v, want ErrStale", err)
	}

	b.open(f.startConsole(false) + "/console/lock?name=billing/payouts")
	b.awaitText("h1", "is free")
	b.awaitText(".events .broken", "by client eve:3: it hangs")
	b.awaitText(".events .refused", held.Token().String())
	b.awaitText(".events .acquired", "ann:1")
	b.awaitText("#events", "other fences")

	b.click("#events .head a")
	b.awaitText("h1", "1 break, 1 refused write for the lock billing/payouts in the last 24 hours.")

	const fill = `(form => {
		form.show.value = "breaks"
		form.of.value = "billing/"
		form.at.value = %q
		return true
	})(document.forms.pick)`
	do(b, chromedp.Evaluate[bool](fmt.Sprintf(fill, "")))
	b.click("#pick button")
	b.awaitTrue(`document.querySelector(".events .broken .name") && !document.querySelector(".events .acquired")`)

	do(b, chromedp.Evaluate[bool](fmt.Sprintf(fill, moment.Format("2006-01-02T15:04:05"))))
	b.click("#pick button")
	b.awaitText("h1", moment.Format(time.TimeOnly)+", ann:1 held billing/payouts.")
	b.wantNoText("it hangs")
	b.screenshot("moment")
}

// A member that joined after a break knows only an upper bound for the time of the break.
func TestTimesThatAreUpperBounds(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	held, err := f.newClient("ann:1").Lock(t.Context(), "billing")
	require.NoError(t, err)
	require.NoError(t, f.newClient("eve:3").Break(t.Context(), client.Claim{Lock: "billing", Token: held.Token()}, "it hangs"))

	f.cluster.Join()
	f.cluster.Join()
	address := f.startConsole(false)
	f.cluster.Kill(0)

	b := newBrowser(t)
	b.open(address + "/console/lock?name=billing")
	b.awaitTrue(`/^At .+ or earlier, client eve:3 took it/m.test(document.querySelector(".facts").innerText)`)
	b.awaitTrue(`/ or earlier$/.test(document.querySelector(".broken .time").innerText)`)

	for _, width := range []int64{1280, 761, 390} {
		b.emulate(width, "light")
		b.wantFit("lock", width)
		b.screenshot(fmt.Sprint("late-", width))
	}
}
