package keys

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// RunKey is the key of the record, behind a job's lock, that holds the job's last [Run]. It is
// omitted when records are listed, and programs cannot put it. Deleting it makes the job forget which ticks have run.
const RunKey = "@run"

// JobOf returns the name of the job whose last run is stored under key. For other keys, ok is false.
func (s Space) JobOf(key string) (name string, ok bool) {
	if !strings.HasSuffix(key, separator+RunKey) {
		return "", false
	}
	k := s.Parse(key)
	return k.Name, k.Type == RecordKey && key == s.Record(k.Name, RunKey)
}

// Outcome is the state or result of a run.
type Outcome string

// These are the outcomes.
const (
	Running   Outcome = "running"
	Succeeded Outcome = "succeeded"
	Failed    Outcome = "failed"

	// Interrupted means that the run was stopped from outside. It may have done nothing, finished its work,
	// or still be running. A break records this outcome. If the lock ended in another way, the run is still stored as Running.
	Interrupted Outcome = "interrupted"
)

// Run is a run of a scheduled job, in JSON. Its times are in UTC, by the runner's clock.
type Run struct {
	Tick       time.Time     `json:"tick"`
	Owner      string        `json:"owner"`
	Token      fencing.Token `json:"token"`
	AtMostOnce bool          `json:"at_most_once,omitempty"` // the tick is not tried again
	Started    time.Time     `json:"started"`
	Ended      time.Time     `json:"ended,omitzero"`
	Outcome    Outcome       `json:"outcome"`
	Error      string        `json:"error,omitempty"`     // why the run failed or was interrupted
	NeverRan   bool          `json:"never_ran,omitempty"` // the run failed before its work could begin

	// The runner evaluates the schedule and records the result, so that no reader has to parse an expression.
	Schedule string    `json:"schedule,omitempty"` // human-readable; empty if the runner specified only a tick
	Zone     string    `json:"zone,omitempty"`     // the name of the schedule's zone; empty means UTC
	Offset   int       `json:"offset,omitempty"`   // seconds east of UTC at NextTick, for readers that cannot load Zone
	NextTick time.Time `json:"next_tick,omitzero"` // the tick that follows Tick; zero without a schedule
	NextBy   time.Time `json:"next_by,omitzero"`   // the latest time by which the next run should start

	// These describe the job as a whole, and are carried over from one run to the next.
	FirstStarted time.Time `json:"first_started,omitzero"` // when the job's first run started
	LastSuccess  time.Time `json:"last_success,omitzero"`  // when the last successful run ended; zero if none has succeeded
	OverdueAt    time.Time `json:"overdue_at,omitzero"`    // when the job becomes overdue, unless a run succeeds first

	// RestoredAt is when the cluster was restored from a snapshot, by the members' clocks. Runs up to then may be forgotten.
	// It is carried over until a later tick has started.
	RestoredAt time.Time `json:"restored_at,omitzero"`
}

// MayHaveForgotten reports whether a restore may have undone the record of a run of tick. That is impossible for an
// earlier tick than r's, and for one that r shows to have succeeded.
func (r Run) MayHaveForgotten(tick time.Time) bool {
	open := tick.After(r.Tick) || (tick.Equal(r.Tick) && r.Outcome != Succeeded)
	return open && !tick.After(r.RestoredAt)
}

// Encode returns the value of the record.
func (r Run) Encode() []byte {
	text, _ := json.Marshal(r) // cannot fail: its times have been checked
	return text
}

// ParseRun parses the value of the record, and abridges its texts.
func ParseRun(value []byte) (Run, error) {
	var r Run
	outcomes := []Outcome{Running, Succeeded, Failed, Interrupted}
	valid := json.Unmarshal(value, &r) == nil && r.Token.Valid() && slices.Contains(outcomes, r.Outcome)
	times := []*time.Time{
		&r.Tick, &r.Started, &r.Ended, &r.NextTick, &r.NextBy, &r.FirstStarted, &r.LastSuccess, &r.OverdueAt, &r.RestoredAt,
	}
	for _, t := range times {
		*t = t.UTC()
		valid = valid && t.Year() >= 1 && t.Year() <= 9999
	}
	if !valid {
		return Run{}, fmt.Errorf("the record %q holds %s, which is not a valid run: it was written by something other than fencelock",
			RunKey, show(string(value)))
	}

	r.Owner = Abridge(r.Owner)
	r.Error = Abridge(r.Error)
	r.Schedule = Abridge(r.Schedule)
	r.Zone = Abridge(r.Zone)
	return r, nil
}

// JobOverdue returns how long a job has been overdue at now, given the OverdueAt of its last run. It is 0 if the job is not overdue.
func JobOverdue(overdueAt, now time.Time) time.Duration {
	if overdueAt.IsZero() {
		return 0
	}
	return max(now.Sub(overdueAt), 0)
}

// SeenWith returns the run as it appears while the given token holds the job's lock. A holder of 0 means that the lock is free.
func (r Run) SeenWith(holder fencing.Token) Run {
	if r.Outcome == Running && r.Token != holder {
		r.Outcome = Interrupted
	}
	return r
}
