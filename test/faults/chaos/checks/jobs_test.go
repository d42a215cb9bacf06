//go:build long

package checks

import (
	"testing"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

func TestOncePerTick(t *testing.T) {
	const atMostOnce = 9 // the only tick that runs at most once
	ran := func(tick, token int64, outcome history.Outcome) history.Event {
		return history.Event{Kind: history.Run, Tick: tick, Token: token, Outcome: outcome}
	}

	// told returns a successful call of Once, which reports that the run with the given token has succeeded.
	told := func(tick, success int64) history.Event {
		return history.Event{Kind: history.Once, Tick: tick, Claim: success, Outcome: history.OK}
	}

	for name, c := range map[string]struct {
		right  bool
		events []history.Event
	}{
		"run and skipped":                {true, []history.Event{ran(1, 10, "ok"), told(1, 10), told(1, 10)}},
		"tried again after a failure":    {true, []history.Event{ran(1, 10, "failed"), ran(1, 11, "ok"), told(1, 11)}},
		"the success was not recorded":   {true, []history.Event{ran(1, 10, "ok"), ran(1, 11, "ok"), told(1, 11)}},
		"a runner was paused":            {true, []history.Event{ran(2, 11, "ok"), told(2, 11), ran(1, 10, "ok")}},
		"skipped for a later tick":       {true, []history.Event{ran(2, 10, "ok"), told(2, 10), told(1, 10)}},
		"at most once, and failed":       {true, []history.Event{ran(atMostOnce, 10, "failed"), told(atMostOnce, 0)}},
		"run again after a success":      {false, []history.Event{ran(1, 10, "ok"), told(1, 10), ran(1, 11, "ok")}},
		"run after a later tick":         {false, []history.Event{ran(2, 10, "failed"), ran(1, 11, "ok")}},
		"at most once, and run twice":    {false, []history.Event{ran(atMostOnce, 10, "unknown"), ran(atMostOnce, 11, "ok")}},
		"skipped after a failure":        {false, []history.Event{ran(1, 10, "failed"), told(1, 0)}},
		"skipped for an earlier tick":    {false, []history.Event{ran(1, 10, "ok"), told(2, 10)}},
		"a failure is told as a success": {false, []history.Event{ran(atMostOnce, 10, "failed"), told(atMostOnce, 10)}},
	} {
		var in Input
		for i, e := range c.events {
			e.Client, e.ID, e.Lock, e.AtMostOnce = "c1.1", i+1, "kv/job/0", e.Tick == atMostOnce
			in.Ops = append(in.Ops, history.Op{Event: e, Call: history.Time(i) * second, Return: history.Time(i)*second + ms})
		}

		var got Result
		checkOncePerTick(newRun(in), &got)
		if got.OK() != c.right {
			t.Errorf("%s: right: %t, want %t: %v", name, got.OK(), c.right, got.Violations)
		}
	}
}

func TestRecordedRuns(t *testing.T) {
	const lock = "kv/job/0"
	told := history.Event{Kind: history.Once, Client: "c1.1", Lock: lock, Claim: 10, Outcome: history.OK}

	for name, c := range map[string]struct {
		right bool
		run   history.StoredRun
	}{
		"recorded by the holder":    {true, history.StoredRun{Lock: lock, Token: 10, Succeeded: true, Revision: 12}},
		"recorded after a loss":     {false, history.StoredRun{Lock: lock, Token: 10, Succeeded: true, Revision: 21}},
		"the success is only named": {false, history.StoredRun{Lock: lock, Token: 10, Revision: 12}},
	} {
		store := &history.Store{Claims: []history.Claim{{Lock: lock, Token: 10, Ended: 20}}, Runs: []history.StoredRun{c.run}}

		var got Result
		checkRecordedRuns(newRun(Input{Ops: []history.Op{{Event: told}}, Store: store}), &got)
		if got.OK() != c.right {
			t.Errorf("%s: right: %t, want %t: %v", name, got.OK(), c.right, got.Violations)
		}
	}
}
