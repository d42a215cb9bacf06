// Package history reads and follows the record that the members keep of every lock and semaphore: who acquired
// it, how each claim and job run ended, and which writes the fenced key-value store refused.
//
// The API of this package is not stable in 0.1: any release may change it.
//
// [Read] returns the events of a past period, and [Follow] yields events as they happen. Each member keeps its
// own record, for 30 days by default, and its breaks and administrative actions for a year. Both calls report any
// gaps in it. Plain etcd keeps no history; see [ErrNotKept].
//
// The history is meant for people and for monitoring. An event is already out of date when it arrives, so it
// never proves that someone holds a lock now.
package history

import (
	"errors"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/history/internal/archive"
	"github.com/fencelock/fencelock/client/recipe"
	"github.com/fencelock/fencelock/fencing"
	wire "github.com/fencelock/fencelock/internal/wire/history"
)

var (
	// ErrNotKept means that the members keep no history: they are plain etcd, or have it turned off.
	ErrNotKept = archive.ErrNotKept

	// ErrInvalidQuery means that a [Query] contradicts itself, names an unknown kind, or has a cursor from another query.
	ErrInvalidQuery = errors.New("invalid query")
)

// Kind is the type of an event.
type Kind string

// Ends reports whether a claim is gone after an event of this kind.
func (k Kind) Ends() bool { return wire.Kind(k).Ends() }

// The kinds of events that are about a claim.
const (
	Acquired Kind = "acquired" // the claim became a holder
	Released Kind = "released" // the owner, or someone with the sequencer, released the claim
	Expired  Kind = "expired"  // the claim's lease expired or was revoked
	Broken   Kind = "broken"   // someone broke the claim and left a record of it
	Ended    Kind = "ended"    // the cause is unknown: another tool deleted the claim, or the store was full
	Refused  Kind = "refused"  // the fenced key-value store refused a write with the token
	Ran      Kind = "ran"      // the holder's run of a scheduled job is over
	Held     Kind = "held"     // not a change; names a holder at the start of a period or after a gap
)

// Admin is the kind of an administrative action: a change of users, roles or members, a snapshot, or a purge. It names
// no lock. Only a query for all locks returns these events, and only to a user who may read all locks.
const Admin Kind = "admin"

// The kinds of events that are about the history itself.
const (
	Gap      Kind = "gap"      // events between From and To may be missing
	Progress Kind = "progress" // not a change; [Follow] has reached the event's Cursor
)

// selectableKinds returns the kinds that a [Query] may ask for.
func selectableKinds() []Kind {
	return []Kind{Acquired, Released, Expired, Broken, Ended, Refused, Ran, Admin}
}

// Event is one entry of the history. Its strings are supplied by users, and are truncated to about 1 KiB each.
type Event struct {
	Time     time.Time     `json:"time,omitzero"`            // when a member saw the event, in UTC; at most about 100 ms late
	Revision int64         `json:"revision,omitzero,string"` // the store's revision; several events may share one
	Kind     Kind          `json:"kind"`
	Late     bool          `json:"late,omitempty"` // the event was seen while catching up, so Time is an upper bound
	Lock     string        `json:"lock,omitempty"` // the name of the lock or semaphore
	Mode     client.Mode   `json:"mode,omitempty"` // empty for Refused and Ran
	Token    fencing.Token `json:"token,omitzero"`
	Owner    string        `json:"owner,omitempty"` // empty if it is not known

	// Acquired is when the claim was granted, or zero if unknown. It is set for Held and for events that end a claim.
	Acquired     time.Time `json:"acquired,omitzero"`
	AcquiredLate bool      `json:"acquired_late,omitempty"` // Acquired is only an upper bound

	// Reason is why a hold was taken (for Acquired and Held), why the claim was broken, or why a run did not succeed.
	Reason string `json:"reason,omitempty"`

	// Labels are those of the claim, for Acquired, Held, Broken, Expired and Ended. At most 1 KiB of JSON is kept, the shortest labels
	// first. The first value that does not fit is cut and ends with "…", and MoreLabels counts the labels that are left out.
	Labels     map[string]string `json:"labels,omitempty"`
	MoreLabels int               `json:"more_labels,omitempty"`

	// User is the authenticated user who took the claim (for Acquired and Held), or who released or broke it. It
	// is empty if the cluster had no users or another tool wrote the claim.
	User string `json:"user,omitempty"`

	// These are set only for Ran.
	Tick    time.Time      `json:"tick,omitzero"`     // the time for which the run was scheduled
	Outcome recipe.Outcome `json:"outcome,omitempty"` // never Running

	// These are set only for Broken.
	Waiting bool   `json:"waiting,omitempty"` // the claim was still waiting
	By      string `json:"by,omitempty"`      // who broke it, as stated by that client

	// These fields are set only for Admin events, where User is the user who performed the action.
	Action string `json:"action,omitempty"` // such as "user-add", "member-remove", "snapshot" or "purge"
	Detail string `json:"detail,omitempty"` // a human-readable description of the action

	// Performed is when an Admin action took place, by the clock of the member that served it. It can be well before
	// Time if the store was full, or the cluster had no quorum.
	Performed time.Time `json:"performed,omitzero"`

	// These are set only for Gap. From is zero if there is no complete record of any time before To.
	From time.Time `json:"from,omitzero"`
	To   time.Time `json:"to,omitzero"`

	// Cursor is set by [Follow]. Pass it in a Query to continue after this event.
	Cursor string `json:"cursor,omitempty"`

	private
}

// private is the part of an event that only this module reads, with [wire.PermissionOf].
type private = wire.Private

// eventOf returns the public form of an event. The members' files have a format of their own, with a namespace, and without
// gaps or cursors.
func eventOf(e wire.Event) Event {
	return Event{
		Time:         e.Time,
		Revision:     e.Revision,
		Kind:         Kind(e.Kind),
		Late:         e.Late,
		Lock:         e.Lock,
		Mode:         e.Mode,
		Token:        e.Token,
		Owner:        e.Owner,
		Acquired:     e.Acquired,
		AcquiredLate: e.AcquiredLate,
		Reason:       e.Reason,
		Labels:       e.Labels,
		MoreLabels:   e.MoreLabels,
		Tick:         e.Tick,
		Outcome:      e.Outcome,
		Waiting:      e.Waiting,
		User:         e.User,
		By:           e.By,
		Action:       e.Action,
		Detail:       e.Detail,
		Performed:    e.Performed,
		private:      e.Private(),
	}
}

func gapOf(gap wire.Gap) Event { return Event{Kind: Gap, From: gap.From, To: gap.To} }

// convert turns each element of a member's answer into an event.
func convert[T any](list []T, eventOf func(T) Event) (events []Event) {
	for _, element := range list {
		events = append(events, eventOf(element))
	}
	return events
}
