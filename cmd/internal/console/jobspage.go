package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// maxJobRows is the maximum number of jobs on the page. The others can be found by a search.
const maxJobRows = 500

const jobsIncomplete = "Not all jobs have been checked."

// jobWords holds the wording for each state: the title of its section, and the headline's predicate in the singular and the plural.
var jobWords = [...]struct{ title, one, many string }{
	jobOverdue:    {"Overdue", "is overdue", "are overdue"},
	jobFailed:     {"Failed", "has failed", "have failed"},
	jobInvalid:    {"Invalid", "cannot run", "cannot run"},
	jobOnSchedule: {title: "On schedule"},
}

// jobsPage is the data for the list of jobs.
type jobsPage struct {
	Alerts   []*jobAlert
	Headline string // shown if there are no alerts
	Warning  string
	Notes    []string
	Query    string
	Status   string // how many jobs are shown; empty if all of them are
	Sections []jobSection
}

// jobAlert is a sentence in a headline about jobs that need attention.
type jobAlert struct{ Subject, Predicate string }

func (a jobAlert) String() string { return a.Subject + " " + a.Predicate }

// jobSection is the part of the table for one state.
type jobSection struct {
	Title string
	Count int
	Rows  []jobRow
}

// jobRow is a job as the table shows it.
type jobRow struct {
	Lock     lock // used only for its name and link
	Outcome  string
	Severity string // the CSS class of the outcome
	LastRun  string
	Host     string
	Schedule string
	NextTick string
	Problem  string // why the job needs attention, if it does
	Error    string
}

func (c *Console) jobsPage(v *viewer, s *snapshot, f *frame) error {
	list, err := c.jobsFor(v, s)
	if auth.Refused(err) {
		return err
	}

	p := &jobsPage{Headline: "The jobs cannot be read."}
	if err == nil && !s.outage {
		p = newJobsPage(list, v.URL.Query().Get("q"), time.Now())
	}
	if !slices.Contains(v.prefixes, "") {
		p.Notes = append(p.Notes, "This page covers only the jobs that your roles allow you to see.")
		if list.complete && len(list.jobs) == 0 {
			p.Headline = "None of the jobs that you can access has run yet."
		}
	}

	f.Template = "jobs"
	f.Page = p
	f.Title = "Jobs"
	if len(p.Alerts) > 0 {
		f.Title = p.Alerts[0].String()
	}
	return nil
}

func newJobsPage(list jobList, query string, now time.Time) *jobsPage {
	p := &jobsPage{Query: query}
	for state := range jobOnSchedule {
		if alert := list.alert(state); alert != nil {
			p.Alerts = append(p.Alerts, alert)
		}
	}

	switch {
	case !list.complete:
		p.Headline = count(len(list.jobs), "job has", "jobs have") + " been found so far."
		p.Warning = jobsIncomplete + " If this message stays, run “fencelock jobs” for the full list."
	case len(list.jobs) == 0:
		p.Headline = "No job has run yet."
		p.Notes = append(p.Notes, "A job appears here when it first runs through “fencelock once” or a client library’s Once function.")
	default:
		p.Headline = count(len(list.jobs), "job is", "jobs are") + " on schedule."
	}

	p.addSections(list, now)
	return p
}

// addSections fills the table with the jobs that match the search.
func (p *jobsPage) addSections(list jobList, now time.Time) {
	search := strings.ToLower(diagnose.Trim(p.Query))
	shown := 0
	for state, words := range jobWords {
		section := jobSection{Title: words.title}
		for _, j := range list.in(jobState(state)) {
			if !strings.Contains(strings.ToLower(j.name), search) && !strings.Contains(strings.ToLower(j.run.Owner), search) {
				continue
			}

			section.Count++
			if shown < maxJobRows {
				section.Rows = append(section.Rows, j.row(now))
				shown++
			}
		}

		if section.Count > 0 {
			p.Sections = append(p.Sections, section)
		}
	}

	if shown < len(list.jobs) {
		p.Status = fmt.Sprintf("Showing %d of %s.", shown, count(len(list.jobs), "job", "jobs"))
	}
}

// alert names the first of the jobs in a state, and counts the others. It returns nil if there are none.
func (l jobList) alert(state jobState) *jobAlert {
	jobs := l.in(state)
	if len(jobs) == 0 {
		return nil
	}

	alert := &jobAlert{Subject: "The job " + jobs[0].name, Predicate: jobWords[state].one}
	if len(jobs) > 1 {
		alert.Subject = jobs[0].name + " and " + count(len(jobs)-1, "other job", "other jobs")
		alert.Predicate = jobWords[state].many
	}
	if state != jobOverdue {
		return alert
	}

	// A job that keeps failing becomes overdue, and the failure is still the cause.
	failed := 0
	for _, j := range jobs {
		if diagnose.RunOf(j.run).Failed() {
			failed++
		}
	}
	switch {
	case failed == 0:
	case len(jobs) == 1:
		alert.Predicate = "has failed and is overdue"
	case failed == len(jobs):
		alert.Predicate = "have failed and are overdue"
	default:
		alert.Predicate += ", and " + count(failed, "of them has", "of them have") + " failed"
	}
	return alert
}

// frontPageNote returns what the list of locks says about the jobs below its headline, if anything.
func (l jobList) frontPageNote() string {
	var sentences []string
	for _, state := range []jobState{jobFailed, jobInvalid} {
		if alert := l.alert(state); alert != nil {
			sentences = append(sentences, alert.String()+".")
		}
	}

	if !l.complete {
		sentences = append(sentences, jobsIncomplete)
	}
	return strings.Join(sentences, " ")
}

func (j listedJob) row(now time.Time) jobRow {
	row := jobRow{Lock: lock{Lock: diagnose.Lock{Name: j.name}}}
	if j.state == jobInvalid {
		row.Outcome = "invalid"
		row.Severity = "warn"
		row.Problem = "The record of its last run is not valid. Run “fencelock jobs” to see how to fix it."
		return row
	}

	now = now.In(j.zone)
	run := diagnose.RunOf(j.run)
	row.Outcome = string(run.Outcome)
	row.LastRun = zonedClock(run.Started, now)
	row.Host = run.Who()
	row.NextTick = zonedClock(j.run.NextTick, now)
	if run.Schedule != "" {
		row.Schedule = diagnose.Visible(run.Schedule)
	}

	if run.Failed() {
		row.Severity = "warn"
	}
	if run.Error != "" {
		row.Error = diagnose.Visible(run.Error)
	}
	if j.state != jobOnSchedule {
		row.Problem = j.problem(now)
	}
	return row
}

// problem describes a job that is overdue or has failed.
func (j listedJob) problem(now time.Time) string {
	var text string
	if j.state == jobOverdue {
		text = "Overdue for " + longDuration(keys.JobOverdue(j.run.OverdueAt, now)) + ". "
	}
	if j.run.Outcome == keys.Interrupted && j.run.Error == "" {
		text += "Its host crashed or lost the lock during the last run. "
	}

	switch {
	case j.run.Outcome == keys.Succeeded:
		return text + "No run has started since the last one succeeded."
	case j.run.LastSuccess.IsZero():
		return text + "It has never succeeded."
	}
	return text + "It last succeeded on " + zonedClock(j.run.LastSuccess, now) + "."
}
