package keys

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// RunKey is the key of the record, behind a job's lock, that has the job's last [Run]. Lists of
// records leave it out. Deleting it makes the job forget which ticks have run.
const RunKey = "@run"

// Outcome says how far a run has come.
type Outcome string

// These are the outcomes.
const (
	Running   Outcome = "running"
	Succeeded Outcome = "succeeded"
	Failed    Outcome = "failed"

	// Interrupted is a run whose lock has ended before it recorded a result: it may have done
	// nothing, everything, or still be at work. It is stored as Running.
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
	Error      string        `json:"error,omitempty"` // why it has failed
}

// Encode returns the value of the record.
func (r Run) Encode() []byte {
	text, _ := json.Marshal(r) // cannot fail: its times have been checked
	return text
}

// ParseRun parses the value of the record, and abridges its texts.
func ParseRun(value []byte) (Run, error) {
	var r Run
	valid := json.Unmarshal(value, &r) == nil && r.Token.Valid() && slices.Contains([]Outcome{Running, Succeeded, Failed}, r.Outcome)
	for _, t := range []*time.Time{&r.Tick, &r.Started, &r.Ended} {
		*t = t.UTC()
		valid = valid && t.Year() >= 1 && t.Year() <= 9999
	}
	if !valid {
		return Run{}, fmt.Errorf("the record %q holds %s, which is not a valid run: it was written by something other than fencelock",
			RunKey, show(string(value)))
	}
	r.Owner, r.Error = Abridge(r.Owner), Abridge(r.Error)
	return r, nil
}

// SeenWith returns the run as it appears while a token holds the job's lock, or nobody if that is 0.
func (r Run) SeenWith(holder fencing.Token) Run {
	if r.Outcome == Running && r.Token != holder {
		r.Outcome = Interrupted
	}
	return r
}
