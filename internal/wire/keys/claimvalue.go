package keys

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/fencing"
)

// Mode says which other claims may hold a lock or semaphore at the same time as a claim.
type Mode = fencing.Mode

// These are the modes.
const (
	Exclusive = fencing.ModeExclusive // shares with no other claim
	Shared    = fencing.ModeShared    // shares a lock with other shared claims
	Permit    = fencing.ModePermit    // shares a semaphore with other claims, up to its number of permits
)

// isStored reports whether fencelock stores this mode. A value with any other mode was written by another tool.
func isStored(m Mode) bool { return m == Exclusive || m == Shared }

// Purpose says what a claim is for, in cases where that changes the meaning of waiting for its lock. It is "" for an
// ordinary lock. With any other purpose, waiting is normal: the lock does not count as contended, and its waits are never
// part of a deadlock. A lock has the purpose of its first holder. The purpose is not verified, and grants no rights.
type Purpose string

// purposeLabel is the label in which a claim states its purpose.
const purposeLabel = "fencelock/purpose"

// Labels returns the labels of a claim with this purpose.
func (p Purpose) Labels() map[string]string { return map[string]string{purposeLabel: string(p)} }

// These are the purposes.
const (
	Election  Purpose = "election"  // the holder leads, and the waiters stand by
	Workers   Purpose = "workers"   // the shared holders are the workers that divide a group's partitions
	Partition Purpose = "partition" // the holder is the worker that has the partition
)

// PurposeIn returns the purpose stated in a claim's labels, or "" if it is missing or unknown.
func PurposeIn(labels map[string]string) Purpose {
	if p := Purpose(labels[purposeLabel]); p == Election || p == Workers || p == Partition {
		return p
	}
	return ""
}

// KindHold is the kind of a claim with a remote session of its own: anyone who has the sequencer
// can renew or release it. A claim without a kind shares its session with others.
const KindHold = "hold"

// ClaimValue is the value of a claim's key, stored as JSON. Except for Moving, Renewal, Tentative and User,
// it is written once, with the claim, and never changed.
type ClaimValue struct {
	Claimant

	Mode  Mode      `json:"mode"`           // Exclusive or Shared; a permit is identified by its key
	Kind  string    `json:"kind,omitempty"` // KindHold, or "" for a session's claim
	Since time.Time `json:"since,omitzero"` // when the claim was put, by the owner's clock
	Value []byte    `json:"value,omitzero"` // data for others to read, such as a leader's address
	Seal  string    `json:"seal,omitempty"` // where the session writes its seal, see SealLocation

	// Timeouts are the limits that the holder says it enforces.
	Timeouts

	// Moving announces that a renewal is about to move a hold to another lease.
	Moving bool `json:"moving,omitempty"`

	// Renewal is the highest number that a renewal of a hold has carried, or 0.
	Renewal int64 `json:"renewal,omitempty"`

	// Request is the number of the request that put the claim, in a remote session. For a hold, it is 0.
	Request int64 `json:"request,omitempty"`

	// Tentative says that this request does not wait, and deletes the claim if it finds the lock taken.
	Tentative bool `json:"tentative,omitempty"`

	// User is the authenticated user who last put the claim, or "" if the cluster had no users. It is safe to
	// print. Members set it (see [Stamp]), and clients leave it empty. Plain etcd stores whatever a client sent.
	User string `json:"user,omitempty"`
}

// SharedPrefix is how [ClaimValue.Encode] begins the value of a shared claim, and of no other. etcd can compare
// values only as bytes, so this lets it check that a queue has nothing but shared claims.
const SharedPrefix = `{"mode":"shared"`

// Encode returns the JSON that is stored under the claim's key.
func (v ClaimValue) Encode() string {
	var fields any = v
	if v.Mode == Shared {
		fields = struct {
			Mode Mode `json:"mode"` // hides the embedded one
			ClaimValue
		}{v.Mode, v}
	}
	text, _ := json.Marshal(fields) // cannot fail: all fields can be encoded
	return string(text)
}

// DecodeClaim parses a claim's value. A value that cannot be parsed belongs to another
// client, such as etcd's own lock recipe; its claim is exclusive. A field whose value
// fencelock never writes is left empty.
func DecodeClaim(value []byte) ClaimValue {
	v, ok := decodePlainClaim(string(value))
	if !ok {
		v, ok = decodeAnyClaim(value)
	}
	if !ok {
		return ClaimValue{Mode: Exclusive}
	}

	if !isStored(v.Mode) { // members leave such a value alone
		v.User = ""
	}
	v.User = printable(v.User)

	if v.Mode != Shared {
		v.Mode = Exclusive
	}
	if v.Kind != KindHold {
		v.Kind, v.Reason = "", ""
	}
	if v.Timeouts.Check() != nil {
		v.Timeouts = Timeouts{}
	}

	v.Since = v.Since.UTC() // encoding/json accepts offsets and years that it refuses to encode
	if year := v.Since.Year(); year < 1970 || year > 9999 {
		v.Since = time.Time{}
	}

	if !validSealLocation(v.Seal) {
		v.Seal = ""
	}
	return v
}

func decodeAnyClaim(value []byte) (v ClaimValue, ok bool) {
	err := json.Unmarshal(value, &v)
	return v, err == nil
}

// decodePlainClaim is a fast path for decodeAnyClaim. It parses only an ordinary lock's claim, exactly as Encode and [Stamp]
// write it. Every member decodes every claim for its history, and encoding/json is slow enough to show in the benchmark.
func decodePlainClaim(text string) (v ClaimValue, ok bool) {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' || r == '\\' }) {
		return ClaimValue{}, false
	}

	field := func(beginning string) (value string, found bool) {
		rest, found := strings.CutPrefix(text, beginning)
		if found {
			value, text, found = strings.Cut(rest, `"`)
		}
		return value, found
	}

	// number consumes a field that is a positive integer. It leaves anything else unread, so that decoding falls back
	// to encoding/json.
	number := func(beginning string) int64 {
		rest, found := strings.CutPrefix(text, beginning)
		if !found {
			return 0
		}
		after := strings.TrimLeft(rest, "0123456789")
		n, err := strconv.ParseInt(strings.TrimSuffix(rest, after), 10, 64)
		if err != nil || rest[0] == '0' { // JSON allows no leading zero
			return 0
		}
		text = after
		return n
	}

	mode := string(Shared)
	owner, hasOwner := field(SharedPrefix + `,"owner":"`)
	if !hasOwner {
		owner, hasOwner = field(`{"owner":"`)
		mode, _ = field(`,"mode":"`)
	}
	since, _ := field(`,"since":"`)
	seal, _ := field(`,"seal":"`)
	request := number(`,"request":`)
	user, _ := field(`,"user":"`)

	v = ClaimValue{Claimant: Claimant{Owner: owner}, Mode: Mode(mode), Seal: seal, Request: request, User: user}
	ok = hasOwner && text == "}" && v.Since.UnmarshalText([]byte(since)) == nil
	return v, ok
}
