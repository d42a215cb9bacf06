//go:build long

package checks

import (
	"testing"

	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// attempt adds an answered attempt at the request "r", whose runs have prepared these transfers.
func (s *script) attempt(at history.Time, result string, transfers ...string) *op {
	return s.do(&op{Event: history.Event{Client: "c1.1", Lock: s.lock, Key: "r", Seen: result, Items: transfers}}, history.Request, at)
}

func requestExcuses() []excuse {
	return []excuse{
		{"another result after the ID has expired", checkRequests, func(s *script) {
			s.attempt(second, "declined")
			s.attempt(s.from(second.Add(history.Remembered)), "x", "x")
		}},
		{"another result after the ID has expired on a fast clock", checkRequests, func(s *script) {
			s.Drift = 0.25
			s.attempt(second, "declined")
			s.attempt(s.from(second.Add(history.Remembered*4/5)), "x", "x")
		}},
		{"another result after a restore", checkRequests, func(s *script) {
			s.attempt(2*second, "declined")
			s.rollback(second, 5*second)
			s.attempt(s.from(5*second), "x", "x")
		}},
	}
}

func wrongRequests() []wrongRun {
	const once = "a request has one outcome"
	with := func(plant func(*script)) func(*testing.T, *Input) {
		return func(_ *testing.T, in *Input) {
			s := newScript("kv/accounts/0", true)
			plant(s)
			s.Store = nil
			*in = s.input()
		}
	}

	return []wrongRun{
		{once, "a declined request is paid", with(func(s *script) {
			s.attempt(second, "declined")
			s.attempt(2*second, "x", "x")
		})},
		{once, "an unanswered attempt is applied too", with(func(s *script) {
			s.attempt(second, "", "x").Outcome = history.Unknown
			s.attempt(2*second, "y", "y")
			s.read(1, 3*second, "x")
		})},
	}
}
