package monitor

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// gauge is one metric of the stats.
type gauge struct {
	desc  *prometheus.Desc
	value func(Stats) float64
}

// gauges returns all metrics of the stats except those of alarms and single jobs. None has a lock's name as a
// label, because there may be millions of locks.
func gauges() []gauge {
	return []gauge{
		newGauge("locks_held", "Locks that are currently held.", func(s Stats) int { return s.Held }),
		newGauge("waiters", "Requests that are waiting for a lock or a semaphore. "+
			"Goroutines that wait behind another one in their own process are not counted.",
			func(s Stats) int { return s.Waiters }),
		newGauge("locks_stuck", "Locks and semaphores whose waiters are blocked by a deadlock, by a claim that never expires, "+
			"or by a holder that is not renewing. Only the leader sees missed renewals, so use the maximum across members.",
			func(s Stats) int { return s.Stuck }),
		newGauge("permits_held", "Requests that currently hold a semaphore.", func(s Stats) int { return s.Permits }),
		newGauge("sessions", "Open sessions. Each has one etcd lease.", func(s Stats) int { return s.Leases }),
		newGauge("fences", "Fences in the store that have accepted a token.", func(s Stats) int { return s.Fences }),
		newGauge("jobs", "Scheduled jobs that have run.", func(s Stats) int { return s.Jobs }),
		newGauge("oldest_claim_age_seconds", "Age of the oldest holder or waiter, by its own clock, "+
			"or 0 if there is none. Elections and partitions are not counted.",
			func(s Stats) float64 { return age(s.Oldest) }),
		newGauge("oldest_waiter_age_seconds", "How long the oldest waiter for a lock or a semaphore has waited, by its own clock, "+
			"or 0 if there is none. Standbys for an election or a partition are not counted.",
			func(s Stats) float64 { return age(s.Waiting) }),
		newGauge("revision", "Revision of the member's own data.", func(s Stats) int64 { return s.Revision }),
		newGauge("ready", "1 if /readyz would return 200, otherwise 0.", func(s Stats) float64 { return number(s.Ready) }),
		newGauge("stats_age_seconds", "Age of these statistics. They are recomputed when scraped, at most every 5 s.",
			func(s Stats) float64 { return time.Since(s.At).Seconds() }),
	}
}

func newGauge[T int | int64 | float64](name, help string, value func(Stats) T) gauge {
	return gauge{prometheus.NewDesc("fencelock_"+name, help, nil, nil), func(s Stats) float64 { return float64(value(s)) }}
}

func age(since time.Time) float64 {
	if since.IsZero() {
		return 0
	}
	return max(0, time.Since(since).Seconds())
}

func number(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// Collector exports a Counter's stats. Until the first count, it exports nothing.
type Collector struct {
	counter *Counter
	gauges  []gauge
	alarm   *prometheus.Desc
	job     *prometheus.Desc
	overdue *prometheus.Desc
}

// NewCollector returns a Collector for counter.
func NewCollector(counter *Counter) *Collector {
	alarm := prometheus.NewDesc("fencelock_alarm",
		"Whether a member has raised the alarm: NOSPACE (the store is full) or CORRUPT (members' data differ).", []string{"type"}, nil)
	job := prometheus.NewDesc("fencelock_job_success_age_seconds",
		fmt.Sprintf("Time since a scheduled job last succeeded or, if it never has, since it first started. "+
			"Only the %d jobs that are overdue first are exported.", maxJobs), []string{"name"}, nil)
	overdue := prometheus.NewDesc("fencelock_job_overdue_seconds",
		"Time since a scheduled job should have succeeded again, according to its own schedule; 0 if it is not overdue.",
		[]string{"name"}, nil)
	return &Collector{counter, gauges(), alarm, job, overdue}
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(to chan<- *prometheus.Desc) {
	for _, g := range c.gauges {
		to <- g.desc
	}
	to <- c.alarm
	to <- c.job
	to <- c.overdue
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(to chan<- prometheus.Metric) {
	stats, err := c.counter.current()
	if err != nil {
		return // the other metrics are still exported
	}

	for _, g := range c.gauges {
		to <- prometheus.MustNewConstMetric(g.desc, prometheus.GaugeValue, g.value(stats))
	}
	for kind, raised := range stats.Alarms {
		to <- prometheus.MustNewConstMetric(c.alarm, prometheus.GaugeValue, number(raised), kind)
	}
	for _, job := range stats.Stalest { // a valid name is UTF-8, as a label must be
		to <- prometheus.MustNewConstMetric(c.job, prometheus.GaugeValue, age(job.Since), job.Name)
		overdue := keys.JobOverdue(job.OverdueAt, time.Now())
		to <- prometheus.MustNewConstMetric(c.overdue, prometheus.GaugeValue, overdue.Seconds(), job.Name)
	}
}
