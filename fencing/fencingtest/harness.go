package fencingtest

import (
	"context"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// Kind is what an operation does with a key.
type Kind int

// These are the operations of a fenced resource.
const (
	Read Kind = iota + 1
	Write
	Delete
	Advance // claims the fence without touching data
)

// String returns the kind's name, for failure messages.
func (k Kind) String() string {
	switch k {
	case Read:
		return "read"
	case Write:
		return "write"
	case Delete:
		return "delete"
	case Advance:
		return "advance"
	}
	return "unknown kind"
}

// Op is one operation on one key of a resource.
type Op struct {
	Kind  Kind
	Guard string // the lock that guards Key; the resource gets it from here, not from Sequencer
	Key   string // a short lowercase word; also set for Advance, for fences that are stored with the data
	Value string // what Write writes

	// RollBack asks a resource that has transactions to end this Read with a rollback, as ORMs
	// do, and to return what it found. Other resources ignore it.
	RollBack bool

	// Sequencer is passed in the adapter's own way: as an argument, in the context or in
	// a header. If it is the zero Sequencer, pass none.
	Sequencer fencing.Sequencer

	// Text, if not empty, is sent unchanged in place of Sequencer.
	Text string
}

// Resource is a fenced store of short strings. It must be safe for concurrent use.
type Resource interface {
	// Do performs op, and returns what a Read found, or "" if there is nothing. Deleting
	// a missing key is not an error. Return the adapter's errors unchanged, so that the
	// suite sees what a user would see.
	Do(ctx context.Context, op Op) (string, error)
}

// Verify is called with each token that would raise a fence; see the adapters' Config.
type Verify func(ctx context.Context, seq fencing.Sequencer) error

// Capability is something that not every resource can do.
type Capability string

// These capabilities can be listed in Harness.Without.
const (
	Deletes  Capability = "delete a key"
	Restarts Capability = "open again what was stored"
	Verifies Capability = "verify a token that would raise the fence"
	Texts    Capability = "take the sequencer as text"
	AnyToken Capability = "take tokens that the test makes up"
	AnyGuard Capability = "tell a sequencer of another lock from its own"
	ManyKeys Capability = "guard several keys with one fence"
)

// Harness describes a resource to the suite.
type Harness struct {
	// Open returns a resource without data or fences, and releases it at the end of the
	// test. If verify is nil, the adapter must verify nothing.
	Open func(t testing.TB, verify Verify) Resource

	// Reopen discards what r keeps in memory, and returns a resource with what was
	// stored. It may be nil only if Without contains Restarts.
	Reopen func(t testing.TB, r Resource) Resource

	// NextToken makes the lock service behind r grant the lock again, and returns the new
	// holder's token. The previous holder, if there is one, loses the lock. It is nil if
	// tokens can be chosen freely, and may be set only if Without contains AnyToken.
	NextToken func(t testing.TB, r Resource, guard string) fencing.Token

	// The next three functions inject faults. If one is nil, the suite skips the cases that need it, and logs them.

	// BackUp copies what r has stored, bypassing the fence. The returned function replaces all of r's
	// data with that copy, as a restore or a failover does.
	BackUp func(t testing.TB, r Resource) (restore func())

	// SpoilAnswer lets r's next write take effect, but makes the store, or a proxy in front of it,
	// respond with an error anyway. It is called after a write with the same token.
	SpoilAnswer func(t testing.TB, r Resource)

	// Misconfigure returns r's data as seen by a program that is configured with lock as the guard. It
	// applies to fences whose data has its own name, such as a path, that is not derived from the guard.
	Misconfigure func(t testing.TB, r Resource, lock string) Resource

	// Without lists what the resource cannot do, with reasons.
	Without map[Capability]string
}

// validate reports a harness that would silently leave out cases.
func (h Harness) validate(t testing.TB) {
	t.Helper()
	known := map[Capability]bool{Deletes: true, Restarts: true, Verifies: true, Texts: true,
		AnyToken: true, AnyGuard: true, ManyKeys: true}
	for capability, why := range h.Without {
		if !known[capability] || why == "" {
			t.Errorf("Without[%q] = %q: want a capability of this package, and the reason", capability, why)
		}
	}

	if h.Open == nil {
		t.Error("Open is nil")
	}
	if h.has(Restarts) != (h.Reopen != nil) {
		t.Errorf("Reopen is set: %v, Without[%q] is set: %v; want exactly one", h.Reopen != nil, Restarts, !h.has(Restarts))
	}
	if h.has(AnyToken) != (h.NextToken == nil) {
		t.Errorf("NextToken is set: %v, Without[%q] is set: %v; want both or neither", h.NextToken != nil, AnyToken, !h.has(AnyToken))
	}
}

func (h Harness) has(c Capability) bool {
	_, without := h.Without[c]
	return !without
}
