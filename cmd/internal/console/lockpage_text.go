package console

import (
	"slices"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/shell"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// This file chooses the sentences for lock.html, in the order in which they appear on the page.

// Headline returns the words that follow the lock's name, as in "is held, 2 waiting".
func (p *lockPage) Headline() string {
	if p.Why != "" {
		return "is stuck"
	}

	state := "held"
	switch {
	case len(p.Holders) == 0 && len(p.Waiters) > 0:
		state = "blocked"
	case len(p.Holders) == 0 && p.namesake.InUse():
		state = "free as a " + p.noun()
	case len(p.Holders) == 0:
		state = "free"
	case p.Reason() != "":
		state = "held manually"
	}
	if p.Contended() {
		state += ", " + thousands(len(p.Waiters)) + " waiting"
	}

	if p.Outage() {
		return "was " + state
	}
	return "is " + state
}

// FreeSummary describes a lock that has no holders.
func (p *lockPage) FreeSummary() string {
	switch {
	case p.Outage():
		return "Nobody held it or was waiting for it."
	case len(p.Waiters) > 0:
		return "It has no valid limit, so no permits can be acquired."
	}
	return "Nobody holds it or is waiting for it."
}

func (l lock) noun() string {
	if l.Semaphore {
		return kindSemaphore
	}
	return kindLock
}

// namesakeText describes the semaphore that has the lock's name, or the other way around.
func (p *lockPage) namesakeText() string {
	verb, state := "is", "free"
	if p.Outage() {
		verb = "was"
	}
	if p.namesake.InUse() {
		state = "in use"
	}
	return "The " + p.namesake.noun() + " with the same name " + verb + " " + state + "."
}

// HeldSummary describes a lock that has holders. It continues a sentence whose subject is HeldBy.
func (p *lockPage) HeldSummary() string {
	switch {
	case p.Outage():
		return p.outageSummary()
	case p.Semaphore:
		return "are taken."
	case p.Purpose() == keys.Workers:
		return "registered to share the partitions of this group."
	case len(p.Holders) > 1:
		return "hold it."
	case p.Purpose() == keys.Election:
		return p.leaderSummary() + p.expiryNote()
	}
	return p.holderSummary() + p.expiryNote()
}

func (p *lockPage) outageSummary() string {
	text := "held it."
	if p.Semaphore {
		text = "were taken."
	}

	if p.Reason() != "" {
		return text + " The remaining time is currently unavailable."
	}
	return text + " That may have changed since."
}

func (p *lockPage) leaderSummary() string {
	text := "is the leader."
	if p.HeldFor != "" {
		text = "has been the leader for " + p.HeldFor + "."
	}

	if len(p.Waiters) > 0 {
		text += " " + count(len(p.Waiters), "other candidate is", "other candidates are") + " on standby."
	}
	return text
}

func (p *lockPage) holderSummary() string {
	switch {
	case p.HeldFor != "":
		return "has held it for " + p.HeldFor + "."
	case p.Since() != "":
		return "holds it, and requested it at " + p.Since() + "."
	}
	return "holds it."
}

// expiryNote returns a sentence, with a leading space, about a claim that will end by itself. For other claims it returns "".
func (p *lockPage) expiryNote() string {
	switch limits := p.Holder().Limits(); {
	case p.Reason() != "" && p.Until() != "":
		return " It is not tied to a process, and expires at " + p.Until() + " unless it is renewed."
	case p.Reason() != "":
		return " It is not tied to a process."
	case limits != "" && p.Why == "":
		return " It is configured to give up the lock " + limits + "."
	}
	return ""
}

// Session says why the lock is stuck. If the lock is merely contended, or its holder is stale, it describes the holder's session,
// unless a wait for another lock explains the delay.
func (p *lockPage) Session() string {
	h := p.Holder()
	switch {
	case p.Why != "":
		return p.Why
	case p.Outage() || len(p.Holders) == 0 || h.Manual():
		return ""
	case h.Stale(), p.Contended() && (len(p.Waits) == 0 || h.Unchecked()):
		return h.DescribeSession()
	}
	return ""
}

// MayHideWaits reports whether a holder could be held up by a lock that the viewer may not read.
func (p *lockPage) MayHideWaits() bool {
	return p.Partial && p.OffersChoices() && p.Why == "" && len(p.Waits) == 0 && !p.Holder().Manual()
}

// OffersChoices reports whether the page advises the viewer to wait, check on the holder, or break the lock.
func (p *lockPage) OffersChoices() bool {
	return len(p.Holders) > 0 && p.BlocksWaiters() && !p.Outage()
}

// WaitAdvice completes the sentence that begins with "Wait".
func (p *lockPage) WaitAdvice() string {
	h := p.Holder()
	switch {
	case p.SinglesOutHolder() && h.Lease == 0:
		return "only if " + owner(h) + " will release it: the claim never expires"
	case p.RenewalOverdue():
		return "about " + longDuration(p.Left()) + " for the claim to expire, unless it is renewed"
	case p.Why != "" && !h.Stale():
		return "only if this is not a deadlock, which will not clear by itself"
	case len(p.Holders) > 1 && p.Semaphore:
		return "until a permit is released"
	case len(p.Holders) > 1:
		return "until every holder has released the lock"
	case h.Manual() || h.Stale():
		return "until " + owner(h) + " releases it or it expires"
	}
	return "until " + owner(h) + " releases it"
}

// CheckAdvice completes the sentence that begins with "Check".
func (p *lockPage) CheckAdvice() string {
	switch {
	case len(p.Waits) > 0:
		return "on " + diagnose.Visible(p.Waits[0].Lock) + " first, because a holder is waiting for it"
	case !p.SinglesOutHolder():
		return "on the holders listed below"
	case p.Note() != "":
		return "on " + owner(p.Holder()) + " (" + p.Note() + ")"
	}
	return "on " + owner(p.Holder())
}

// BreakAdvice says how to break the lock, or returns "" if the page can link straight to the form.
func (p *lockPage) BreakAdvice() string {
	switch {
	case p.ReadOnly:
		return "your access is read-only, so ask someone who can break locks"
	case !p.SinglesOutHolder():
		return "choose a holder below"
	}
	return ""
}

// breakText is the wording of the form that confirms a break.
type breakText struct {
	Successor  string // who has the lock afterward
	Warning    string // why the successor may never use the lock
	Fenced     string // where the holder will be refused
	Unfenced   string // where the holder can still write
	Precaution string // what to do before the break
}

// BreakText explains the consequences of breaking p.Victim, which must not be nil.
func (p *lockPage) BreakText() breakText {
	text := breakText{
		Successor: "No other process is waiting for it.",
		Fenced: "In the fenced key-value store, immediately. " +
			"A database, file or service with a fence will refuse this holder only after a newer holder has used that fence.",
		Unfenced:   "In any resource without a fence.",
		Precaution: "A break does not stop the process, so stop it first if you can.",
	}

	switch {
	case p.Semaphore:
		text.Fenced = "Nowhere. Fences cannot check permits, which have no fencing tokens."
		text.Unfenced = "In every resource that it uses."
	case p.Victim.Mode == string(keys.Shared):
		text.Fenced = "In the fenced key-value store, immediately. Other fences do not track shared holders."
	}

	switch {
	case p.Outage():
		text.Successor = "A break will fail until the cluster responds again."
	case len(p.Holders) > 1 && !p.Semaphore:
		text.Successor = "The other holders keep it."
	case len(p.Waiters) > 0:
		text.Successor = owner(p.Waiters[0]) + " is next in line."
		text.Warning = successorWarning(p.Waiters[0])
	}

	if p.Victim.Manual() {
		text.Precaution = "Nobody is notified, so tell " + owner(*p.Victim) + " first."
	}
	return text
}

// successorWarning describes the session of the waiter that is next in line, unless it is being renewed.
func successorWarning(next diagnose.Claim) string {
	switch {
	case next.RenewalLag() > 0:
		left := longDuration(timeLeft(next))
		return "It has stopped renewing its session, so it may be paused, dead or disconnected. " +
			"It would still take this holder’s place, and keep it until its claim expires in " + left + "."
	case next.Stale(), next.Unchecked():
		return next.DescribeSession()
	}
	return ""
}

// BreakCommand returns the shell command that does what the form would.
func (p *lockPage) BreakCommand() string {
	return shell.Command("break", []string{p.Name}, "--token", p.Form.Token.String(), "--reason", "…")
}

// NotifiesHolder reports whether the claim is known to belong to a process, which is sent the reason for a break.
func (f breakForm) NotifiesHolder() bool {
	return slices.ContainsFunc(f.Lock.Holders, func(h diagnose.Claim) bool { return h.Token == f.Token && !h.Manual() })
}

// HolderLimits explains the holder's MaxSilence and MaxDuration, or returns "" if it has set neither.
func (p *lockPage) HolderLimits() string {
	h := p.Holder()
	if h.Limits() == "" {
		return ""
	}

	text := owner(h) + " is configured to give up the lock " + h.Limits() + ". The holder enforces this itself."
	if h.MaxSilenceMS != 0 {
		text += " Only the holder knows when it last made progress."
	}
	return text
}

// OtherFences returns the caveat about the fences that the console cannot see.
func (p *lockPage) OtherFences() string { return diagnose.OtherFences }

// ShowsNote reports whether the holder's labels are listed among the facts. If there are waiters, CheckAdvice shows them instead,
// unless it points to another lock.
func (p *lockPage) ShowsNote() bool {
	return (len(p.Waiters) == 0 || len(p.Waits) > 0) && p.Purpose() == "" && p.Note() != ""
}

// InspectCommand returns the shell command that shows this lock or semaphore.
func (p *lockPage) InspectCommand() string {
	if p.Semaphore {
		return shell.Command("semaphore", []string{p.Name})
	}
	return shell.Command("inspect", []string{p.Name})
}

// EventsCaption says which period the table of events covers.
func (p *lockPage) EventsCaption() string {
	if p.Events.Begins != "" {
		return "The latest events, back to " + p.Events.Begins
	}
	return "Last 24 hours, newest first"
}

// HistoryLinkText returns the text of the link to the lock's whole history.
func (p *lockPage) HistoryLinkText() string {
	if p.Events.Begins != "" {
		return "Earlier events"
	}
	return "Full history"
}
