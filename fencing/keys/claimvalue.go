package keys

import (
	"encoding/json"
	"time"
)

// These are the modes of a claim.
const (
	Exclusive  = "exclusive"
	SharedMode = "shared"
)

// These are the kinds of claims. A claim without a kind belongs to a session.
const (
	// KindHold is the kind of a claim with a lease of its own: anyone who has the sequencer
	// can renew or release it.
	KindHold = "hold"

	// KindReservation is the kind of a claim that keeps a lock taken for a given time,
	// whatever happens to its holder. When it ends, nothing is lost.
	KindReservation = "reservation"
)

// ClaimValue is what a claim says about itself, in JSON. Except for Moving, it is written
// once, with the claim, and never changed.
type ClaimValue struct {
	Owner  string            `json:"owner,omitempty"`  // who has put the claim; "host:pid" by default
	Mode   string            `json:"mode"`             // Exclusive or SharedMode
	Kind   string            `json:"kind,omitempty"`   // KindHold, KindReservation, or "" for a session's claim
	Reason string            `json:"reason,omitempty"` // why a hold or a reservation was taken, for people
	Since  time.Time         `json:"since,omitzero"`   // when it was put, by the owner's clock
	Labels map[string]string `json:"labels,omitempty"` // chosen by the owner; they mean nothing to fencelock
	Value  []byte            `json:"value,omitempty"`  // what a candidate announces in an election
	Seal   string            `json:"seal,omitempty"`   // where the session writes its seal, see SealAt

	// Released is the token of the claim that held the lock until the session released it,
	// in the transaction that put this one. So whoever waits for that claim knows at once
	// that nobody else is ahead.
	Released int64 `json:"released,omitempty"`

	// Moving announces that a renewal is about to move a hold to another lease.
	Moving bool `json:"moving,omitempty"`
}

// Encode returns the JSON that is stored under the claim's key.
func (v ClaimValue) Encode() string {
	text, _ := json.Marshal(v) // cannot fail: all fields can be encoded
	return string(text)
}

// DecodeClaim parses a claim's value. A value that cannot be parsed belongs to another
// client, such as etcd's own lock recipe; its claim is exclusive. A field whose value
// fencelock never writes is left empty.
func DecodeClaim(value []byte) ClaimValue {
	var v ClaimValue
	if json.Unmarshal(value, &v) != nil {
		return ClaimValue{Mode: Exclusive}
	}
	if v.Mode != SharedMode {
		v.Mode = Exclusive
	}
	if v.Kind != KindHold && v.Kind != KindReservation {
		v.Kind, v.Reason = "", ""
	}
	v.Since = v.Since.UTC() // encoding/json accepts offsets and years that it refuses to encode
	if year := v.Since.Year(); year < 1970 || year > 9999 {
		v.Since = time.Time{}
	}
	if !validSealAt(v.Seal) {
		v.Seal = ""
	}
	v.Released = max(v.Released, 0)
	return v
}
