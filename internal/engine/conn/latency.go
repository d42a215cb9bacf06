package conn

import (
	"sync"
	"time"
)

const (
	slowMemory = 10 * time.Second // how long a latency sample is remembered
	peakMemory = 3 * time.Second  // how long a peak is remembered after faster responses
)

// latency tracks how quickly the members have answered. The zero value has no samples.
type latency struct {
	mu          sync.Mutex
	slowest     time.Duration // the highest recent latency
	slowestAt   time.Time
	unhedgedAt  time.Time // when the last answer came, if it was to a first attempt
	suspectedAt time.Time // when a member last seemed to fail, if no answer has come since
}

// record records how long an attempt took, and whether it was its request's first attempt.
func (l *latency) record(took time.Duration, first bool) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	if took >= l.slowest || now.Sub(l.slowestAt) > peakMemory {
		l.slowest, l.slowestAt = took, now
	}

	l.suspectedAt = time.Time{}
	l.unhedgedAt = time.Time{}
	if first {
		l.unhedgedAt = now
	}
}

// recent returns the highest recent latency, or 0 if there has been no recent answer.
func (l *latency) recent() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.slowestAt) >= slowMemory {
		return 0
	}
	return l.slowest
}

// suspect records that a member may have failed, which makes the samples unreliable until the next answer.
func (l *latency) suspect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.suspectedAt = time.Now()
}

// suspected reports whether a member recently appeared to fail and no answer has arrived since.
func (l *latency) suspected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.suspectedAt) < slowMemory
}

// answeredWithin reports whether the latest answer arrived within the last d and was the response to a first attempt.
func (l *latency) answeredWithin(d time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.unhedgedAt) < d
}

// OutageThreshold returns how long an answer may take before the silence suggests an outage: a second, or up to
// maxSlowDelay if recent answers have been slow.
func (c *Conn) OutageThreshold() time.Duration {
	return max(time.Second, min(slowFactor*c.latency.recent(), maxSlowDelay))
}
