package console

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

// lock is a lock or a semaphore, with the methods that the templates need.
type lock struct {
	diagnose.Lock
	Why string // why it is stuck, if it is

	snapshot *snapshot // in which it was read
}

// The kinds of locks. A plain lock has none.
const (
	kindSemaphore = "semaphore"
	kindElection  = "election"
	kindManual    = "hold"
)

// Holder returns the holder that the pages talk about, or the zero claim if the lock is free.
func (l lock) Holder() diagnose.Claim {
	if len(l.Holders) == 0 {
		return diagnose.Claim{}
	}
	return l.Blocker()
}

// Kind returns what the lock is used for.
func (l lock) Kind() string {
	switch {
	case l.Semaphore:
		return kindSemaphore
	case l.Holder().Candidate:
		return kindElection
	case l.Holder().Manual():
		return kindManual
	}
	return ""
}

// Link returns the address of the lock's own page.
func (l lock) Link() string {
	query := url.Values{"name": {l.Name}}
	if l.Semaphore {
		query.Set("kind", kindSemaphore)
	}
	return Path + "/lock?" + query.Encode()
}

// Dir returns the lock's name up to and including the last slash.
func (l lock) Dir() string { return l.Name[:strings.LastIndexByte(l.Name, '/')+1] }

// Base returns the rest of the name.
func (l lock) Base() string { return l.Name[len(l.Dir()):] }

// Quoted returns the name, quoted for a shell if necessary.
func (l lock) Quoted() string {
	if !strings.ContainsAny(l.Name, " '\"$`\\*?&;<>()|!~{}[]") {
		return l.Name
	}
	return "'" + strings.ReplaceAll(l.Name, "'", `'\''`) + "'"
}

// HeldBy returns the name of the holder, or the number of holders.
func (l lock) HeldBy() string {
	switch {
	case l.Semaphore:
		return fmt.Sprintf("%d of %d permits", len(l.Holders), l.Limit)
	case len(l.Holders) > 1:
		return fmt.Sprintf("%d readers", len(l.Holders))
	case len(l.Holders) == 0:
		return "nobody"
	}
	return owner(l.Holder())
}

// Permits returns, for each of the first ten permits, whether it is taken.
func (l lock) Permits() []bool {
	var taken []bool
	for i := range min(l.Limit, 10) {
		taken = append(taken, i < len(l.Holders))
	}
	return taken
}

// Reason returns why the lock was taken by hand, or "" if it belongs to a process.
func (l lock) Reason() string {
	if h := l.Holder(); h.Manual() {
		return h.Reason
	}
	return ""
}

// Note returns more about the holder: that it was elected, its reason, or its labels.
func (l lock) Note() string {
	switch l.Kind() {
	case kindElection:
		return "Elected"
	case kindManual:
		return "By hand: " + l.Reason()
	}
	var labels []string
	for key, value := range l.Holder().Labels {
		labels = append(labels, key+" "+value)
	}
	slices.Sort(labels)
	return strings.Join(labels, ", ")
}

// granted returns when the holder got the lock. It is zero for claims of other etcd clients that
// are older than the history.
func (l lock) granted() time.Time { return l.snapshot.history.grantTime(l.Holder()) }

// HeldFor returns how long the lock has been held, for use in a sentence.
func (l lock) HeldFor() string {
	if l.granted().IsZero() {
		return "an unknown time"
	}
	return longDuration(l.snapshot.read.Sub(l.granted()))
}

// Age returns how long the lock has been held, for use in a table.
func (l lock) Age() quantity {
	if l.granted().IsZero() {
		return quantity{}
	}
	return shortDuration(l.snapshot.read.Sub(l.granted()))
}

// Left returns how long the lock stays held if it is not renewed.
func (l lock) Left() time.Duration { return timeLeft(l.Holder()) }

func timeLeft(c diagnose.Claim) time.Duration { return time.Duration(c.Left) * time.Second }

// PercentLeft returns how much of the holder's TTL is left.
func (l lock) PercentLeft() int64 { return l.Holder().Left * 100 / max(l.Holder().TTL, 1) }

// Until returns the time of day at which the lock expires if it is not renewed.
func (l lock) Until() string { return l.snapshot.read.Add(l.Left()).Format("15:04") }
