package browser

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/require"
)

// services adds the locks, permits and leaderships of a dozen services.
func (s *fixture) services() {
	s.Helper()
	s.claim(s.space.Queue("billing/close-month"), "ledger-batch-0:17", 41*time.Minute, nil, "")
	s.claim(s.space.Queue("billing/dunning"), "dunning-6f4b:88", 12*time.Minute, nil, "")
	s.claim(s.space.Queue("billing/payouts"), "payouts-9d0e:5512", 2*time.Minute, nil, "")
	s.claim(s.space.Queue("cron/backup/ledger"), "backup-0:3", 34*time.Minute, nil, "")
	s.claim(s.space.Queue("cron/digest/weekly"), "mailer-1:640", 19*time.Minute, nil, "")
	s.claim(s.space.Queue("cron/metrics/rollup"), "rollup-0:12", time.Minute, nil, "")
	s.claim(s.space.Queue("cron/reports/daily"), "reports-77a:31", 36*time.Minute, nil, "")
	s.claim(s.space.Queue("deploy/billing"), "ci-runner-02:1175", 3*time.Minute, map[string]string{"job": "8790"}, "")
	s.claim(s.space.Queue("deploy/payments"), "ci-runner-08:2087", 2*time.Minute, map[string]string{"job": "8807"}, "")
	s.claim(s.space.Queue("search/synonyms"), "search-0:55", 6*time.Second, nil, "")
	s.claim(s.space.Queue("billing/close-month"), "dunning-6f4b:88", 9*time.Minute, nil, "")
	s.claim(s.space.Queue("billing/close-month"), "reports-77a:31", 5*time.Minute, nil, "")
	for i := range 230 {
		name := fmt.Sprintf("orders/%s/%d", []string{"eu", "eu", "us"}[i%3], 77000+i*7)
		s.claim(s.space.Queue(name), "payments-7c9f:4121", time.Duration(i)*time.Second, nil, "")
	}
	s.claim(s.space.Queue("leaders/billing"), "scheduler-2:901", 6*24*time.Hour, nil, "10.0.4.2:8080")
	s.claim(s.space.Queue("leaders/cron"), "cron-1:204", 17*time.Hour, nil, "10.0.4.7:8080")
	s.hold("deploy/search", "mara.k", "Reindex is running, please leave it")
	require.NoError(s, second(s.etcd.Put(s.Context(), s.space.Limit("search/import"), "5")))
	for i := range 3 {
		s.claim(s.space.Permits("search/import"), fmt.Sprintf("import-%d:%d", i, 410+i), 14*time.Minute, nil, "")
	}
}

// playIncident fills a cluster with a dozen services, and ends with a lock that is stuck.
func (s *fixture) playIncident(b *browser, url string) {
	s.Helper()
	const stuck = "deploy/checkout"
	lock := func(owner string) *client.Lock {
		l, err := s.client(owner).Lock(s.Context(), stuck)
		if err != nil {
			s.Error(err)
		}
		return l
	}
	heldFor := func(seconds int) {
		b.until(fmt.Sprintf(`document.querySelector(".reason").textContent.match(/for (\d+) s/)[1] >= %d`, seconds))
	}
	first := lock("ci-runner-07:1893")
	s.services()
	b.open(url + "/console/lock?name=" + stuck)
	heldFor(5)
	second := make(chan *client.Lock)
	go func() { second <- lock("ci-runner-11:3310") }()
	b.until(`document.querySelectorAll(".lanes li").length == 3`)
	require.NoError(s, first.Unlock(s.Context()))
	broken := (<-second).Sequencer()
	b.until(`document.querySelector(".reason b").textContent.startsWith("ci-runner-11")`)
	working, pause := context.WithCancel(s.Context())
	labels := map[string]string{"job": "checkout-prod#8812", "by": "anselm"}
	s.put(s.space.Queue(stuck), "ci-runner-14:2210", 0, labels, "", s.lease(working, 60))
	s.claim(s.space.Queue(stuck), "ci-runner-09:3317", 0, nil, "")
	heldFor(12)
	require.NoError(s, s.client("admin").Break(s.Context(), stuck, broken.Token, ""))
	s.claim(s.space.Queue(stuck), "release-bot:880", 0, nil, "")
	b.until(`document.querySelector(".reason b").textContent.startsWith("ci-runner-14")`)
	heldFor(22)
	pause()
	late, err := s.client("ci-runner-11:3310").KV(broken)
	if err == nil {
		_, err = late.Put(s.Context(), "version", []byte("8811"))
	}
	if !errors.Is(err, fencing.ErrStale) {
		s.Fatalf("a write with the broken lock's token: %v, want ErrStale", err)
	}
	b.until(`document.querySelector(".facts").innerText.includes("A late write with token ` + broken.Token.String() + `")`)
	b.until(`document.title.startsWith("Stuck")`)
}

func TestPages(t *testing.T) {
	s := newFixture(t, 3)
	url := s.serve(true)
	b := newBrowser(t)
	b.emulate(1280, "light")
	s.playIncident(b, url)
	for _, scheme := range []string{"light", "dark"} {
		for _, width := range []int64{1280, 390} {
			b.emulate(width, scheme)
			for _, page := range []struct{ name, path string }{
				{"locks", ""},
				{"lock", "/lock?name=deploy/checkout"},
				{"cluster", "/cluster"},
				{"hold", "/lock?name=deploy/search"},
				{"semaphore", "/lock?name=search/import&kind=semaphore"},
			} {
				b.open(url + "/console" + page.path)
				b.until(`document.querySelector("h1") != null`)
				if wide := do(b, chromedp.Evaluate[int](`document.documentElement.scrollWidth`)); wide > int(width) {
					t.Errorf("%s has a width of %d on a screen of %d", page.name, wide, width)
				}
				size := do(b, chromedp.Evaluate[int](`performance.getEntries().reduce((sum, e) => sum + (e.encodedBodySize ?? 0), 0)`))
				if size > 100_000 {
					t.Errorf("%s takes %d bytes, want at most 100,000", page.name, size)
				}
				b.screenshot(fmt.Sprintf("%s-%s-%d", page.name, scheme, width))
			}
		}
	}
}
