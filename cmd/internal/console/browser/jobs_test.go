package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func (f *fixture) putRun(name string, run keys.Run) {
	f.Helper()
	run.Token = 1
	require.NoError(f, require.ErrOf(f.etcd.Put(f.Context(), f.space.Record(name, keys.RunKey), string(run.Encode()))))
}

// putDailyJob records a job that ran some hours ago. If it failed, it is overdue from two hours after its tick.
func (f *fixture) putDailyJob(name, owner, zone string, hoursAgo int, failure string) {
	f.Helper()
	location, err := time.LoadLocation(zone)
	require.NoError(f, err)
	tick := time.Now().Add(-time.Duration(hoursAgo) * time.Hour).Truncate(time.Hour).In(location)

	run := keys.Run{
		Owner:       owner,
		Started:     tick,
		Outcome:     keys.Succeeded,
		Schedule:    fmt.Sprintf("0 %d * * * (%s)", tick.Hour(), zone),
		Zone:        zone,
		NextTick:    tick.AddDate(0, 0, 1),
		LastSuccess: tick,
	}
	if failure != "" {
		run.Outcome = keys.Failed
		run.Error = failure
		run.LastSuccess = tick.Add(-24 * time.Hour)
	}
	run.OverdueAt = run.LastSuccess.Add(26 * time.Hour)
	f.putRun(name, run)
}

func TestJobs(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	f.putDailyJob("cron/backup", "backup-0:3", "UTC", 3, "")
	f.putDailyJob("cron/digest", "mailer-1:640", "America/New_York", 0, "exit status 1")
	f.putDailyJob("cron/invoices", "billing-2:4121", "Europe/Berlin", 4, "connect to ledger-db: connection refused")
	b := newBrowser(t)

	// The front page leads to the jobs, where those that need attention come first, and are marked by more than color.
	b.open(f.startConsole(false) + "/console")
	b.awaitText("h1", "The job cron/invoices has failed and is overdue.")
	b.wantFitEverywhere("overdue")
	b.click("h1 a")
	b.awaitText("nav [aria-current=page]", "Jobs")
	const names = `[...document.querySelectorAll("td.name%s")].map(e => e.innerText.trim()).join() == %q`
	b.awaitTrue(fmt.Sprintf(names, "", "cron/invoices,cron/digest,cron/backup"))
	b.awaitTrue(fmt.Sprintf(names, ":has([aria-label='Needs attention:'])", "cron/invoices,cron/digest"))
	b.wantFitEverywhere("jobs")

	for i := range 297 {
		hoursAgo := i % 20
		if i%100 == 99 {
			hoursAgo = 50
		}
		f.putDailyJob(fmt.Sprintf("tenants/%d/export", i), fmt.Sprintf("worker-%d:88", i%7), "Asia/Tokyo", hoursAgo, "")
	}
	b.awaitTrue(`document.querySelectorAll("td.name").length == 300`)
	b.awaitText("h1", "cron/invoices and 2 other jobs are overdue, and 1 of them has failed.")
	b.wantFitEverywhere("many-jobs")

	// A job can be found with the keyboard.
	const pressSlash = `document.body.dispatchEvent(new KeyboardEvent("keydown", {key: "/", bubbles: true}))`
	b.awaitTrue(pressSlash + ` && document.activeElement.name == "q"`)
	b.typeInto("input[type=search]", "mailer")
	b.awaitTrue(fmt.Sprintf(names, "", "cron/digest"))
	b.awaitText("[role=status]", "Showing 1 of 300 jobs.")

	b.fill("q", " cron/backup ")
	b.awaitTrue(fmt.Sprintf(names, "", "cron/backup"))
}
