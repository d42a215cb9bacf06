package console

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/inspect"
	"github.com/fencelock/fencelock/internal/engine/job"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// maxJobs and requestTimeout limit the cost of one refresh of the jobs.
const maxJobs = 5000

// jobState says whether a job needs attention. The most urgent state is the lowest.
type jobState int

const (
	jobOverdue jobState = iota
	jobFailed
	jobInvalid // the job's record is not a valid run
	jobOnSchedule
	jobUnread
	jobForgotten // the job's record has been deleted
)

// listedJob is a scheduled job with its last run.
type listedJob struct {
	name  string
	state jobState
	run   keys.Run
	zone  *time.Location
}

// jobList is a snapshot of the jobs. Viewers share it, so its jobs never change.
type jobList struct {
	jobs     []listedJob // sorted by state, and then by name
	complete bool        // all jobs have been found and read
	expires  time.Time

	cursor   string // the record key at which the search for jobs continues
	searched bool   // the search has reached the last key at least once
}

// jobsFor returns the jobs that a viewer may see. During an outage, the list is empty and incomplete.
func (c *Console) jobsFor(v *viewer, s *snapshot) (jobList, error) {
	if s.outage {
		return jobList{}, nil
	}

	// Another viewer may have filled the cache, and the right to list locks does not include their records.
	for _, prefix := range v.prefixes {
		if err := c.core.Conn.CheckRead(v.Context(), c.space.Ranges(prefix)...); err != nil {
			return jobList{}, err
		}
	}
	return c.cacheFor(v.prefixes).getJobs(v.Context())
}

// getJobs returns the latest list of jobs, after refreshing it with the credentials in ctx if it has expired.
func (c *cache) getJobs(ctx context.Context) (jobList, error) {
	select {
	case c.jobsBusy <- struct{}{}:
		defer func() { <-c.jobsBusy }()
	case <-ctx.Done():
		return jobList{}, ctx.Err()
	}

	start := time.Now()
	if start.Before(c.jobs.expires) {
		return c.jobs, nil
	}

	limited, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	list, err := c.console.readJobs(limited, c.prefixes, c.jobs)
	if err != nil {
		return jobList{}, err
	}
	if ctx.Err() != nil { // the viewer has left, so failures say nothing about the cluster
		return jobList{}, ctx.Err()
	}

	age := cacheAge(c.jobsCost.measure(time.Since(start)))
	if !list.searched { // an overdue job may be among the remaining keys
		age = minAge
	}
	list.expires = time.Now().Add(age)
	c.jobs = list
	return list, nil
}

// readJobs continues the search of the previous list for as long as time allows, and then reads all jobs that are known.
// If the search makes no progress, or a job cannot be read, the list is incomplete. The only error is a refusal, which
// concerns this viewer alone.
func (c *Console) readJobs(ctx context.Context, prefixes []string, previous jobList) (jobList, error) {
	searchCtx, cancel := context.WithTimeout(ctx, requestTimeout/2) // leave time for the jobs themselves
	defer cancel()
	names, cursor, err := inspect.ScanJobNames(searchCtx, c.core, prefixes, previous.cursor)
	if auth.Refused(err) {
		return jobList{}, err
	}
	list := jobList{cursor: cursor, searched: previous.searched || err == nil}
	advanced := err == nil || cursor != previous.cursor

	for _, j := range previous.jobs {
		names = append(names, j.name)
	}
	slices.Sort(names)
	names = slices.Compact(names)

	wanted := names[:min(len(names), maxJobs)]
	for j, err := range inspect.Jobs(ctx, c.core, wanted) {
		if auth.Refused(err) {
			return jobList{}, err
		}
		if err == nil {
			list.jobs = append(list.jobs, listedJobOf(j))
		}
	}
	for _, name := range wanted[len(list.jobs):] { // those that remain after an error
		list.jobs = append(list.jobs, listedJob{name: name, state: jobUnread})
	}

	list.jobs = slices.DeleteFunc(list.jobs, func(j listedJob) bool { return j.state == jobForgotten })
	slices.SortFunc(list.jobs, func(a, b listedJob) int {
		return cmp.Or(cmp.Compare(a.state, b.state), diagnose.CompareNames(a.name, b.name))
	})

	zones := zoneCache{}
	for i, j := range list.jobs {
		list.jobs[i].zone = zones.of(j.run)
	}

	list.complete = advanced && list.searched && len(names) < maxJobs && len(list.in(jobUnread)) == 0
	return list, nil
}

func listedJobOf(j inspect.Job) listedJob {
	switch {
	case j.LastRun != nil:
		return listedJob{name: j.Name, state: stateOf(diagnose.RunOf(*j.LastRun)), run: *j.LastRun}
	case j.InvalidRun:
		return listedJob{name: j.Name, state: jobInvalid}
	}
	return listedJob{name: j.Name, state: jobForgotten}
}

func stateOf(run diagnose.Run) jobState {
	switch {
	case run.Overdue():
		return jobOverdue
	case run.Failed():
		return jobFailed
	}
	return jobOnSchedule
}

// zoneCache holds the time zones that have been loaded, by name. An unknown zone is nil.
type zoneCache map[string]*time.Location

// of returns the zone of a run's job. If this host does not know the zone's name, it uses the offset that the runner has recorded.
func (z zoneCache) of(run keys.Run) *time.Location {
	zone, loaded := z[run.Zone]
	if !loaded {
		zone, _ = job.LoadZone(run.Zone)
		z[run.Zone] = zone
	}

	if zone == nil && run.Offset != 0 {
		return time.FixedZone("", run.Offset)
	}
	return cmp.Or(zone, time.UTC)
}

// in returns the jobs that are in the given state. The caller must not modify them.
func (l jobList) in(state jobState) []listedJob {
	byState := func(j listedJob, s jobState) int { return cmp.Compare(j.state, s) }
	from, _ := slices.BinarySearchFunc(l.jobs, state, byState)
	to, _ := slices.BinarySearchFunc(l.jobs, state+1, byState)
	return l.jobs[from:to]
}
