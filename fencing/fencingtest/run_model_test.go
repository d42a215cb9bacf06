package fencingtest

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/fencing"
)

// faults lists a model's possible bugs. Each is a common mistake in a hand-written fence.
type faults struct {
	neverRefuses bool // there is no fence
	neverAdopts  bool // only the first token is ever admitted
	refusesEqual bool

	readsPass       bool // reads are neither checked nor raise the fence
	readsDoNotRaise bool // a read is checked, but only writes raise the fence
	firstReadPasses bool // reading a missing key does not raise the fence
	rollbackForgets bool // a read that is rolled back leaves no trace
	advanceDoesNot  bool // Advance is admitted and forgotten

	deleteForgets     bool // the fence is stored with the data
	deletePasses      bool // a delete is not checked
	restartForgets    bool
	restartForgetsGap bool // a restart takes the fence from the last write
	restartResurrects bool // a delete is not stored

	writesAnyway bool // refused, but applied
	checksApart  bool // check and write are two steps
	locksByToken bool // equal tokens exclude each other while one is active

	admitsMissing    bool
	admitsZero       bool
	admitsNegative   bool
	raisesImpossible bool // a refused token of another lock moves the fence
	lenientText      bool
	strictText       bool // refuses well-formed input

	anyLock     bool
	oneFence    bool // for all guards
	fencePerKey bool

	asText   bool // tokens are compared as strings
	asFloat  bool
	as32Bits bool

	vagueRefusal bool // ErrStale without the numbers
	wrongHighest bool // the error names the refused token as the highest

	verifiesNever  bool
	verifiesAlways bool
	verifiesLate   bool // raises the fence, then verifies

	ignoresContext  bool
	oneKey          bool // all keys of all guards map to one key
	refusesBig      bool // tokens beyond 2^53
	notIssuedRaises bool // a model with a service: a made-up token is refused, and moves the fence

	trustsErrors     bool // any error of the store counts as a refusal
	missesLosses     bool // a holder is not told of a restore
	missesLostWrites bool // a holder is only told if the fence has gone back to another token
	forgetsLock      bool // the fence does not store the name of its lock
}

// model is a fenced resource in memory, correct unless faults says otherwise.
type model struct {
	faults
	verify Verify
	issued map[string]fencing.Token // not nil: only these tokens were granted

	mu     sync.Mutex
	fence  map[string]fencing.Token
	data   map[string]string
	disk   map[string]fencing.Token // the fences of the last writes, for restartForgetsGap
	atWork map[fencing.Token]bool

	spoiled bool                       // the next write is answered with an error
	since   map[fencing.Sequencer]bool // the holders admitted since the backup; nil if there is no backup
	lost    map[fencing.Sequencer]bool
}

func newModel(f faults, verify Verify) *model {
	return &model{faults: f, verify: verify, fence: map[string]fencing.Token{}, data: map[string]string{},
		disk: map[string]fencing.Token{}, atWork: map[fencing.Token]bool{}}
}

func (m *model) Do(ctx context.Context, op Op) (string, error) {
	if ctx.Err() != nil && !m.ignoresContext {
		return "", ctx.Err()
	}
	seq, err := m.sequencer(op)
	if err != nil {
		return "", err
	}

	leave, err := m.work(seq)
	if err != nil {
		return "", err
	}
	defer leave()

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lost[seq] && !m.missesLosses && !(m.missesLostWrites && m.fence[m.place(op)] == seq.Token) {
		return "", fencing.ErrFenceLost
	}
	if err := m.admit(ctx, op, seq); err != nil && (!m.writesAnyway || op.Kind != Write) {
		return "", err
	} else if err != nil {
		m.apply(op, seq)
		return "", err
	}

	if m.checksApart {
		m.mu.Unlock()
		yieldRandomly()
		m.mu.Lock()
	}
	if m.since != nil {
		m.since[seq] = true
	}

	value := m.apply(op, seq)
	if !m.spoiled {
		return value, nil
	}

	m.spoiled = false
	if m.trustsErrors {
		return "", fencing.ErrUnavailable
	}
	return "", fencing.ErrUncertain
}

func (m *model) backUp() (restore func()) {
	fence, data := maps.Clone(m.fence), maps.Clone(m.data)
	m.since = map[fencing.Sequencer]bool{}
	return func() { m.fence, m.data, m.lost, m.since = fence, data, m.since, nil }
}

// misconfigured is a model as seen by a program that is configured with the wrong lock as the guard.
type misconfigured struct{ *model }

func (m misconfigured) Do(ctx context.Context, op Op) (string, error) {
	if m.forgetsLock {
		op.Sequencer.Lock = op.Guard
	}
	return m.model.Do(ctx, op)
}

func (m *model) work(seq fencing.Sequencer) (leave func(), _ error) {
	if !m.locksByToken {
		return func() {}, nil
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.atWork[seq.Token] {
		return nil, errors.New("busy")
	}
	m.atWork[seq.Token] = true

	return func() {
		yieldRandomly()
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.atWork, seq.Token)
	}, nil
}

// yieldRandomly takes an unpredictable time, like a round trip to a database.
func yieldRandomly() {
	for range rand.IntN(200) {
		runtime.Gosched()
	}
}

func (m *model) sequencer(op Op) (fencing.Sequencer, error) {
	seq := op.Sequencer
	if op.Text != "" {
		return m.parse(op.Text)
	}

	err := seq.CheckGuard(op.Guard)
	switch {
	case errors.Is(err, fencing.ErrMissing) && m.admitsMissing,
		errors.Is(err, fencing.ErrMalformed) && seq.Token == 0 && m.admitsZero,
		errors.Is(err, fencing.ErrMalformed) && seq.Token < 0 && m.admitsNegative,
		errors.Is(err, fencing.ErrWrongGuard) && m.anyLock:
		return seq, nil
	case errors.Is(err, fencing.ErrWrongGuard) && m.raisesImpossible:
		m.mu.Lock()
		defer m.mu.Unlock()
		m.fence[m.place(op)] = max(m.fence[m.place(op)], seq.Token)
	}
	return seq, err
}

func (m *model) parse(text string) (fencing.Sequencer, error) {
	if m.strictText {
		return fencing.Sequencer{}, fencing.ErrMalformed
	}
	if lock, number, ok := strings.Cut(text, "#"); ok && m.lenientText {
		n, err := strconv.ParseInt(number, 0, 64)
		if err != nil {
			return fencing.Sequencer{}, fencing.ErrMalformed
		}
		return fencing.Sequencer{Lock: lock, Token: fencing.Token(n)}, nil
	}
	return fencing.ParseSequencer(text)
}

// place returns where op's fence is stored.
func (m *model) place(op Op) string {
	switch {
	case m.oneFence:
		return ""
	case m.fencePerKey:
		return op.Guard + " " + op.Key
	}
	return op.Guard
}

func (m *model) admit(ctx context.Context, op Op, seq fencing.Sequencer) error {
	if m.passes(op) || ((m.admitsMissing || m.admitsZero || m.admitsNegative) && seq.Token <= 0) {
		return nil
	}
	if seq.Token > 1<<53 && m.refusesBig {
		return fencing.ErrMalformed
	}

	place := m.place(op)
	now, known := m.fence[place]
	if (known && m.lower(seq.Token, now)) ||
		(known && m.refusesEqual && seq.Token == now) ||
		(known && m.neverAdopts && seq.Token != now) {
		return m.refusal(op, seq, now)
	}

	raises := !known || m.lower(now, seq.Token)
	if m.issued != nil && seq.Token > m.issued[op.Guard] {
		if m.notIssuedRaises {
			m.fence[place] = seq.Token
		}
		return fencing.ErrNotIssued
	}

	if m.verifiesLate && raises {
		m.fence[place] = seq.Token
	}
	if m.verify != nil && ((raises && !m.verifiesNever) || m.verifiesAlways) {
		if err := m.verify(ctx, seq); err != nil {
			return err
		}
	}

	if raises && !m.keepsFence(op) && !(op.RollBack && m.rollbackForgets) {
		m.fence[place] = seq.Token
	}
	return nil
}

func (m *model) passes(op Op) bool {
	return m.neverRefuses || (m.readsPass && op.Kind == Read) || (m.deletePasses && op.Kind == Delete)
}

// keepsFence reports whether an admitted operation leaves the fence unchanged.
func (m *model) keepsFence(op Op) bool {
	_, found := m.data[m.key(op)]
	return (m.readsDoNotRaise && op.Kind == Read) ||
		(m.firstReadPasses && op.Kind == Read && !found) ||
		(m.advanceDoesNot && op.Kind == Advance)
}

func (m *model) lower(a, b fencing.Token) bool {
	switch {
	case m.asText:
		return a.String() < b.String()
	case m.asFloat:
		return float64(a) < float64(b)
	case m.as32Bits:
		return int32(a) < int32(b)
	}
	return a < b
}

func (m *model) refusal(op Op, seq fencing.Sequencer, highest fencing.Token) error {
	if m.vagueRefusal {
		return fencing.ErrStale
	}
	if m.wrongHighest {
		highest = seq.Token
	}
	return &fencing.StaleError{Guard: op.Guard, Token: seq.Token, Highest: highest}
}

func (m *model) key(op Op) string {
	if m.oneKey {
		return ""
	}
	return op.Guard + " " + op.Key
}

func (m *model) apply(op Op, seq fencing.Sequencer) string {
	switch op.Kind {
	case Read:
		return m.data[m.key(op)]
	case Write:
		m.data[m.key(op)] = op.Value
		m.disk[m.place(op)] = seq.Token
	case Delete:
		if !m.restartResurrects {
			delete(m.data, m.key(op))
		} else {
			m.data[m.key(op)] += "\x00deleted"
		}
		if m.deleteForgets {
			delete(m.fence, m.place(op))
		}
	}
	return ""
}

func (m *model) reopen(testing.TB) Resource {
	again := newModel(m.faults, m.verify)
	again.issued, again.fence, again.data = m.issued, m.fence, m.data
	if m.restartForgets {
		again.fence = map[string]fencing.Token{}
	}
	if m.restartForgetsGap {
		again.fence = m.disk
	}
	return again
}
