package keys

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// MinLimit is the smallest allowed MaxSilence or MaxDuration. A single write may take that long during an election.
const MinLimit = time.Second

// Limits say when a holder gives up its lock by itself. Zero means no limit. They are enforced by
// the holder, not by the members. In JSON, they are in nanoseconds.
type Limits struct {
	MaxSilence  time.Duration `json:"max_silence,omitempty"`  // since the work has last advanced, or the lock was granted
	MaxDuration time.Duration `json:"max_duration,omitempty"` // since the lock was granted
}

// Check returns an error that matches [fencing.ErrMalformed] if a limit is negative or too short.
func (l Limits) Check() error {
	return cmp.Or(checkLimit("silence", l.MaxSilence), checkLimit("duration", l.MaxDuration))
}

// Describe says when the holder gives up its lock: "after 30s without progress, or after 1h0m0s in all".
// It returns "" if there are no limits.
func (l Limits) Describe() string {
	var limits []string
	if l.MaxSilence > 0 {
		limits = append(limits, fmt.Sprintf("after %v without progress", l.MaxSilence))
	}
	if l.MaxDuration > 0 {
		limits = append(limits, fmt.Sprintf("after %v in all", l.MaxDuration))
	}
	return strings.Join(limits, ", or ")
}

func checkLimit(on string, limit time.Duration) error {
	if limit != 0 && limit < MinLimit {
		return fmt.Errorf("%w: a limit on %s of %v: want at least %v, or 0 for none", fencing.ErrMalformed, on, limit, MinLimit)
	}
	return nil
}
