//go:build long

package report

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

const ms = history.Time(time.Millisecond)

// overtaken returns the operations of a holder that is stopped between its read and its
// write, while another client takes the lock and writes.
func overtaken(lock string, late history.Event) []history.Op {
	var ops []history.Op
	add := func(e history.Event, client string, at history.Time) {
		e.Client, e.ID, e.Lock = client, len(ops)+1, lock
		ops = append(ops, history.Op{Event: e, Call: at * ms, Return: (at + 2) * ms})
	}

	const ok = history.OK
	add(history.Event{Kind: history.Acquire, Token: 7, Outcome: ok}, "c1.1", 100)
	add(history.Event{Kind: history.Get, Hold: 1, Outcome: ok}, "c1.1", 110)
	add(history.Event{Kind: history.Acquire, Token: 8, Outcome: ok}, "c2.1", 3000)
	add(history.Event{Kind: history.Put, Hold: 3, Value: "young", Outcome: ok}, "c2.1", 3010)
	late.Kind, late.Hold, late.Value = history.Put, 1, "old"
	add(late, "c1.1", 5000)
	return ops
}

func passed() Run {
	return Run{Command: "go run ./test/faults/chaos -seed 7", Seed: 7, End: 6000 * ms,
		Ops: append(overtaken("control/counter/0", history.Event{Outcome: history.OK}),
			overtaken("kv/counter/0", history.Event{Outcome: history.Refused, Reason: history.Stale, Highest: 8})...),
		Faults: []history.Fault{{Kind: "SIGSTOP of a client", Group: "client", Victims: []string{"c1"},
			Begin: 200 * ms, Healed: 4900 * ms, Cost: history.Cost{Pauses: true}}},
		Checks: []checks.Result{{Name: "nothing is lost", Counted: 3}},
		Losses: []checks.Loss{{Target: "control", Acknowledged: 2, Lost: 1}, {Target: "kv", Acknowledged: 1}}}
}

func TestReport(t *testing.T) {
	r := passed()
	var text, page, figures, picture bytes.Buffer

	Text(&text, r)
	require.NoError(t, HTML(&page, r))
	for _, want := range []string{"PASS", r.Command, r.Faults[0].Kind, "50.0 % lost without a fence", "nothing lost behind the fence"} {
		if !strings.Contains(text.String(), want) || !strings.Contains(page.String(), want) {
			t.Errorf("the text or the page does not say %q:\n%s", want, &text)
		}
	}

	for _, want := range []string{"Without a fence: an acknowledged update is lost", "Behind a fence: a stale write is refused"} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page has no close-up %q", want)
		}
	}

	words, err := LostUpdate(&picture, r)
	if err != nil || !strings.Contains(words, "Then c1.1 overwrote") || !strings.Contains(picture.String(), "</svg>") {
		t.Errorf("lost update: %q, %v", words, err)
	}

	var got struct{ Passed bool }
	if err := JSON(&figures, r); err != nil || json.Unmarshal(figures.Bytes(), &got) != nil || !got.Passed {
		t.Errorf("figures: %s, %v", &figures, err)
	}
}

// Every kind of problem fails the run, and is shown on the page properly escaped.
func TestFailedRun(t *testing.T) {
	const hostile = `"><script>alert(1)</script>`
	for name, spoil := range map[string]func(*Run){
		"no checks":      func(r *Run) { r.Checks, r.Command = nil, hostile },
		"a fault":        func(r *Run) { r.Faults[0].Error, r.Faults[0].Kind = hostile, hostile },
		"an update":      func(r *Run) { r.Losses[1].Lost, r.Ops[0].Client = 1, hostile },
		"a failed check": func(r *Run) { r.Checks[0] = checks.Result{Name: hostile, Wrong: 1} },
		"with violations": func(r *Run) {
			r.Checks[0] = checks.Result{Wrong: 1, Violations: []checks.Violation{{Text: hostile, At: 3000 * ms, Lock: "kv/counter/0"}}}
		},
	} {
		r := passed()
		spoil(&r)

		var page bytes.Buffer
		require.NoError(t, HTML(&page, r))
		if r.Passed() || !strings.Contains(page.String(), "FAIL") ||
			strings.Contains(page.String(), hostile) || !strings.Contains(page.String(), "script&gt;alert") {
			t.Errorf("%s: passed %t, or the page does not show it as text", name, r.Passed())
		}
	}
}
