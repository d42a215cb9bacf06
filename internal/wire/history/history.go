// Package history defines the wire format of the record of who held which lock: the events that
// members write to their files, one JSON object per line, and the messages in which members serve
// them. Programs read the history with package client/history.
//
// Every member derives the same events from the same revisions of the store, and adds the time at
// which it saw them. Revisions therefore order and identify events; times are used only to select
// them, and differ slightly between members.
package history

import (
	"time"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Kind says what an event means.
type Kind string

// The kinds of events.
const (
	Acquired Kind = "acquired" // the claim became a holder
	Released Kind = "released" // the owner, or someone with the sequencer, released the claim
	Expired  Kind = "expired"  // the claim's lease expired or was revoked
	Broken   Kind = "broken"   // someone broke the claim and left a break record
	Ended    Kind = "ended"    // the cause is unknown: another tool deleted the claim, or the store was full
	Refused  Kind = "refused"  // the fenced key-value store refused a write with the token
	Ran      Kind = "ran"      // the holder's run of a scheduled job is over

	// Admin is an administrative action, such as a change of users or members. It names no lock.
	Admin Kind = "admin"

	// Held is not a change. It names a current holder at the beginning of a period or a file, or after a gap.
	Held Kind = "held"
)

// Ends reports whether a claim is gone after an event of this kind.
func (k Kind) Ends() bool { return k == Released || k == Expired || k == Broken || k == Ended }

// Event is one entry of the history. Its strings come from users, and are truncated to about 1 KiB of
// JSON each. Members rely on the order of the first four fields to skip lines without decoding them.
type Event struct {
	Time      time.Time     `json:"time"`            // when a member saw the event, in UTC; at most about 100 ms late
	Revision  int64         `json:"revision,string"` // the store's revision; several events may share one
	Kind      Kind          `json:"kind"`
	Late      bool          `json:"late,omitempty"`      // the event was seen while catching up, so Time is an upper bound
	Namespace string        `json:"namespace,omitempty"` // empty means keys.DefaultNamespace
	Lock      string        `json:"lock,omitempty"`      // the name of the lock or semaphore
	Mode      keys.Mode     `json:"mode,omitempty"`      // keys.Permit for a semaphore; empty for Refused and Ran
	Token     fencing.Token `json:"token,omitzero"`
	Owner     string        `json:"owner,omitempty"` // empty if it is not known

	// Acquired is when the claim was acquired, for Held and for events that end a claim. It is zero if the time is unknown.
	Acquired     time.Time `json:"acquired,omitzero"`
	AcquiredLate bool      `json:"acquired_late,omitempty"` // the acquisition was Late, so Acquired is only an upper bound

	// Reason is why a hold was taken (for Acquired and Held), why the claim was Broken, or why a run did not succeed.
	Reason string `json:"reason,omitempty"`

	// Labels are those of the claim, for Acquired, Held, Broken, Expired and Ended. At most 1 KiB of JSON is kept, the shortest labels
	// first. The first value that does not fit is cut and ends with "…", and MoreLabels counts the labels that are left out.
	Labels     map[string]string `json:"labels,omitempty"`
	MoreLabels int               `json:"more_labels,omitempty"`

	// User is the authenticated user who took the claim (for Acquired and Held), or who released or
	// broke it. It is empty if the cluster had no users, or if another tool wrote the claim.
	User string `json:"user,omitempty"`

	// These are set only for Ran.
	Tick    time.Time    `json:"tick,omitzero"`
	Outcome keys.Outcome `json:"outcome,omitempty"` // never keys.Running

	// These are set only for Broken.
	Waiting bool   `json:"waiting,omitempty"` // the claim was still waiting
	By      string `json:"by,omitempty"`      // the breaker's self-reported name

	// These fields are set only for Admin events, where User is the user who performed the action.
	Action string `json:"action,omitempty"` // such as "user-add", "member-remove", "snapshot" or "purge"
	Detail string `json:"detail,omitempty"` // a human-readable description of the action

	// Performed is when an Admin action took place, by the clock of the member that served it. It can be well before
	// Time if the store was full, or the cluster had no quorum.
	Performed time.Time `json:"performed,omitzero"`

	// Permission is set for an Admin action that is known to have granted or revoked access to a range of keys.
	Permission keys.PermissionChange `json:"permission,omitzero"`
}

// Private is the part of an [Event] that our commands need, but that is not public API. The Event of package
// client/history embeds it under an unexported name.
type Private struct{ change keys.PermissionChange }

func (p *Private) permission() *keys.PermissionChange { return &p.change }

// PermissionOf gives access to the Permission of an *Event of package client/history.
func PermissionOf(event interface{ permission() *keys.PermissionChange }) *keys.PermissionChange {
	return event.permission()
}

// Private returns the part of the event that is not public API.
func (e Event) Private() Private { return Private{change: e.Permission} }

// ClaimID identifies a claim within a namespace.
type ClaimID struct {
	Lock      string
	Semaphore bool
	Token     fencing.Token
}

// Claim returns the claim that the event is about.
func (e Event) Claim() ClaimID { return ClaimID{e.Lock, e.Mode == keys.Permit, e.Token} }

// Gap is a period for which events may be missing.
type Gap struct {
	From time.Time `json:"from,omitzero"` // zero if there is no record of any time before To
	To   time.Time `json:"to"`
}
