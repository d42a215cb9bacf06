package console

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// lock is a lock or a semaphore, with the methods that the templates need.
type lock struct {
	diagnose.Lock
	Why string // why the lock is stuck, or ""

	snapshot *snapshot // the snapshot that the lock belongs to
	explicit bool      // links say that they mean the lock, because a semaphore has the same name
	fenced   bool      // the lock has a fence, and so may have records; set only for its own page
}

// The kinds of locks. A plain lock has none, except in an address that must not lead to a semaphore.
const (
	kindLock      = "lock"
	kindSemaphore = "semaphore"
	kindElection  = "election"
	kindPartition = "partition"
	kindManual    = "hold"
)

// Holder returns the holder that the pages describe, or the zero claim if the lock is free.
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
	case l.Purpose() == keys.Election:
		return kindElection
	case l.Purpose() == keys.Partition:
		return kindPartition
	case l.Holder().Manual():
		return kindManual
	}
	return ""
}

// Outage reports whether this is only the lock's last known state.
func (l lock) Outage() bool { return l.snapshot.outage }

// BlocksWaiters reports whether the lock is stuck or contended.
func (l lock) BlocksWaiters() bool { return l.Why != "" || l.Contended() }

// SinglesOutHolder reports whether Holder is the one that matters, because it is the only holder or the lock is stuck behind it.
func (l lock) SinglesOutHolder() bool { return l.Why != "" || len(l.Holders) == 1 }

// RenewalOverdue reports whether the holder has missed a renewal.
func (l lock) RenewalOverdue() bool { return l.Holder().RenewalLag() > 0 }

// Link returns the address of the lock's own page.
func (l lock) Link() string {
	query := url.Values{"name": {l.Name}}
	if kind := l.KindParameter(); kind != "" {
		query.Set("kind", kind)
	}
	return Path + "/lock?" + query.Encode()
}

// KindParameter returns the kind that the address of the lock's page names, or "" if the name is enough.
func (l lock) KindParameter() string {
	switch {
	case l.Semaphore:
		return kindSemaphore
	case l.explicit:
		return kindLock
	}
	return ""
}

// InUse reports whether anyone holds the lock or waits for it.
func (l lock) InUse() bool { return len(l.Holders)+len(l.Waiters) > 0 }

// VisibleName returns the name, quoted if it could be mistaken for another.
func (l lock) VisibleName() string { return diagnose.VisibleName(l.Name) }

// covers reports whether a name begins with one of the prefixes.
func covers(prefixes []string, name string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// Dir returns the lock's name up to and including the last slash.
func (l lock) Dir() string { return l.Name[:strings.LastIndexByte(l.Name, '/')+1] }

// Base returns the rest of the name.
func (l lock) Base() string { return l.Name[len(l.Dir()):] }

// longestWait is the waiter that has waited longest for a lock.
type longestWait struct {
	Owner string
	User  string
	For   time.Duration
}

// Wait returns the longest wait for a contended lock, or nil if none is known.
func (l lock) Wait() *longestWait {
	waiter, wait, ok := l.LongestWait(l.snapshot.read)
	if !ok || !l.Contended() || l.Outage() {
		return nil
	}
	return &longestWait{Owner: owner(waiter), User: waiter.User, For: wait}
}

// longerWaitFirst orders locks by their longest waits. Locks without one come last.
func longerWaitFirst(a, b *lock) int {
	waited := func(l *lock) time.Duration {
		if wait := l.Wait(); wait != nil {
			return wait.For
		}
		return -1
	}
	return cmp.Compare(waited(b), waited(a))
}

// HeldBy returns the name of the holder, or the number of holders.
func (l lock) HeldBy() string {
	switch {
	case l.Semaphore:
		return fmt.Sprintf("%d of %d permits", len(l.Holders), l.Limit)
	case l.Purpose() == keys.Workers:
		return count(len(l.Holders), "worker", "workers")
	case len(l.Holders) > 1:
		return fmt.Sprintf("%d readers", len(l.Holders))
	case len(l.Holders) == 0:
		return "nobody"
	}
	return owner(l.Holder())
}

// HeldByUser returns the authenticated user of the holder that HeldBy names, if it names one.
func (l lock) HeldByUser() string {
	if l.Semaphore || l.Purpose() == keys.Workers || len(l.Holders) != 1 {
		return ""
	}
	return l.Holder().User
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

// Note returns details about the holder: what it does, or its labels.
func (l lock) Note() string {
	switch {
	case l.Purpose() == keys.Election && len(l.Waiters) > 0:
		return "Elected, " + thousands(len(l.Waiters)) + " on standby"
	case l.Purpose() == keys.Election:
		return "Elected"
	case l.Purpose() == keys.Partition:
		return "Partition"
	}

	var labels []string
	for key, value := range l.Holder().Labels {
		labels = append(labels, diagnose.Visible(key+" "+value))
	}
	slices.Sort(labels)
	return strings.Join(labels, ", ")
}

// Age returns how long ago the holder asked for the lock, for use in a table. It is empty for other etcd clients,
// which do not record the time, and during an outage, when the holder may already be gone.
func (l lock) Age() quantity {
	if l.Holder().Since.IsZero() || l.Outage() {
		return quantity{}
	}
	return shortDuration(l.snapshot.read.Sub(l.Holder().Since))
}

// Since returns when the holder asked for the lock, or "" if its claim does not record the time.
func (l lock) Since() string { return l.since(l.Holder()) }

func (l lock) since(c diagnose.Claim) string {
	if c.Since.IsZero() {
		return ""
	}
	return clock(c.Since, l.snapshot.at)
}

// Left returns how long the lock stays held if it is not renewed.
func (l lock) Left() time.Duration { return timeLeft(l.Holder()) }

func timeLeft(c diagnose.Claim) time.Duration { return time.Duration(c.Left) * time.Second }

// PercentLeft returns how much of the holder's TTL is left.
func (l lock) PercentLeft() int64 { return l.Holder().Left * 100 / max(l.Holder().TTL, 1) }

// Until returns the time, to the minute, at which the lock expires if it is not renewed, or "" if that is not known.
func (l lock) Until() string { return l.until(l.Holder()) }

func (l lock) until(c diagnose.Claim) string {
	if c.State != diagnose.Alive {
		return ""
	}
	text := clock(l.snapshot.read.Add(timeLeft(c)), l.snapshot.at)
	return text[:len(text)-len(":05")]
}
