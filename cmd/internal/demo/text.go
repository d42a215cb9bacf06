package demo

import (
	"fmt"
	"io"
	"time"
)

// text writes the human-readable report, in lines of at most 80 columns.
type text struct {
	w     io.Writer
	color bool
	err   error // the first error returned by w
}

func newText(cfg Config) *text {
	if cfg.Text == nil {
		cfg.Text = io.Discard
	}
	return &text{w: cfg.Text, color: cfg.Color}
}

func (t *text) line(format string, args ...any) {
	if _, err := fmt.Fprintf(t.w, format+"\n", args...); err != nil && t.err == nil {
		t.err = fmt.Errorf("write the report: %w", err)
	}
}

// These are escape sequences for terminals.
const (
	red   = "\x1b[1;31m"
	green = "\x1b[1;32m"
	bold  = "\x1b[1m"
	plain = "\x1b[0m"
)

func (t *text) paint(color, s string) string {
	if !t.color {
		return s
	}
	return color + s + plain
}

func (t *text) introduction() {
	t.line(`Workers A and B add %d and %d to a balance of %d, each under the same lock.
A checks its lock, but is paused just before it writes. It wakes up after B has
taken the lock. Here are four runs on a real cluster (about ten seconds):
`, addA, addB, openingBalance)
}

// outcome writes one line when a run has ended.
func (t *text) outcome(r Result) {
	verdict := t.paint(green, "KEPT")
	detail := fmt.Sprintf("balance is %d, as expected: A was refused and retried", r.Balance)
	if r.UpdateLost {
		verdict = t.paint(red, "LOST")
		detail = fmt.Sprintf("balance is %d instead of %d: %s is gone", r.Balance, r.Due, r.lost())
	}

	if !r.Fenced {
		t.line("%s:", scenario{r.Case, r.Fenced}.description())
	}
	t.line("  %s  %-14s  %s", verdict, scenario{r.Case, r.Fenced}.protection(), detail)
}

// protection returns what protects the account.
func (s scenario) protection() string {
	if s.fenced {
		return "lock and fence"
	}
	return "lock alone"
}

// description returns what distinguishes the two cases.
func (s scenario) description() string {
	if s.name == lateWriter {
		return "A writes after B"
	}
	return "A writes between B's read and write"
}

// details writes an explanation, and the events of the first two runs. The other two are
// only in the picture.
func (t *text) details(r Report) {
	if r.Check() == nil {
		t.line(`
No lock can prevent this, because a process can pause after any check.
%s can, because it refuses the late write where the data is stored.`, t.paint(bold, "A fence"))
	}

	for _, result := range r.Cases[:2] {
		t.line("\n%s", t.paint(bold, "With a "+scenario{result.Case, result.Fenced}.protection()))
		paused := false
		for i, e := range result.events {
			words := e.describe(result.Fenced)
			switch {
			case e.Kind == eventResumed:
				continue
			case e.Kind == eventRead && paused:
				words = "the lock expires, and " + words
			case result.UpdateLost && i == len(result.events)-1:
				words += ": " + result.lost() + " is gone"
			}
			paused = e.Kind == eventPaused || (paused && e.Kind != eventRead)
			t.line("  %s  %s", seconds(e.At), words)
		}
	}

	t.line("\nNext, read docs/tutorial.md. With --html FILE, this demo also draws a picture.")
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

// describe describes an event. Without a fence, nothing uses the tokens, so they are left out.
func (e event) describe(fenced bool) string {
	token := ""
	if fenced {
		token = fmt.Sprintf(" with token %v", e.Token)
	}

	switch e.Kind {
	case eventRead:
		return fmt.Sprintf("%s gets the lock%s and reads %d", e.Who, token, e.Balance)
	case eventPaused:
		return fmt.Sprintf("%s still holds the lock, but is paused (SIGSTOP) before writing %d", e.Who, e.Balance)
	case eventWritten:
		return fmt.Sprintf("%s writes %d%s", e.Who, e.Balance, token)
	case eventRefused:
		return fmt.Sprintf("%s writes %d%s: REFUSED, the fence is at %v", e.Who, e.Balance, token, e.Highest)
	case eventGranted, eventResumed:
	}
	return string(e.Kind)
}
