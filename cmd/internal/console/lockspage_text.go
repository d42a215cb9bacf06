package console

import "fmt"

// This file chooses the sentences for locks.html.

// phrase is a part of a headline. Phrases are separated by spaces.
type phrase struct {
	Text  string
	Class string // the CSS class, if any
	Link  string // if set, Text is a link to this address
	Lock  *lock  // if set, a link to this lock follows Text and ends the sentence
}

// Headline sums up all locks, and leads with whatever is most urgent.
func (p *locksPage) Headline() []phrase {
	total := count(p.Total, "lock is", "locks are")
	held := phrase{Text: total + " held."}

	switch {
	case p.snapshot.outage:
		return p.outageHeadline()
	case p.snapshot.storeFull():
		return []phrase{{Text: "The store is full.", Class: "warn"}, {Text: total + " still held.", Class: "soft"}}
	case p.snapshot.stuck > 0 || p.OverdueJobs != nil:
		return p.alertHeadline()
	case p.Longest != nil:
		return []phrase{p.longestWait(""), {Text: total + " held, " + thousands(p.Contended) + " contended.", Class: "sub"}}
	case p.Contended > 0:
		return []phrase{held, {Text: count(p.Contended, "is", "are") + " contended.", Class: "soft"}}
	case p.Waiters:
		return []phrase{held}
	case p.Total > 0:
		return []phrase{held, {Text: "No other process is waiting.", Class: "soft"}}
	case p.Partial:
		return []phrase{{Text: "None of the locks that you can access is held."}}
	}
	return []phrase{{Text: "Nothing is locked."}}
}

func (p *locksPage) outageHeadline() []phrase {
	whose := "Their"
	switch p.Total {
	case 0:
		whose = "The"
	case 1:
		whose = "Its"
	}

	return []phrase{
		{Text: count(p.Total, "lock was", "locks were") + " held."},
		{Text: whose + " current state is unknown.", Class: "soft"},
	}
}

// alertHeadline reports stuck locks and overdue jobs.
func (p *locksPage) alertHeadline() []phrase {
	var headline []phrase
	stuck := p.snapshot.stuck
	switch {
	case stuck == 1:
		headline = []phrase{{Text: p.FirstStuck.Name, Link: p.FirstStuck.Link()}, {Text: "is stuck.", Class: "warn"}}
	case stuck > 1:
		headline = []phrase{{Text: fmt.Sprintf("%d locks", stuck)}, {Text: "are stuck.", Class: "warn"}}
	}

	if jobs := p.OverdueJobs; jobs != nil {
		headline = append(headline, phrase{Text: jobs.Subject, Link: Path + "/jobs"}, phrase{Text: jobs.Predicate + ".", Class: "warn"})
	}

	switch {
	case p.Longest != nil:
		headline = append(headline, p.longestWait("sub"))
	case stuck == 0:
		headline = append(headline, phrase{Text: count(p.Total, "lock is", "locks are") + " held.", Class: "sub"})
	}
	return headline
}

func (p *locksPage) longestWait(class string) phrase {
	return phrase{Text: "The longest wait is " + longDuration(p.Longest.Wait().For) + ", for", Lock: p.Longest, Class: class}
}

// AgeHeading returns the heading of the column that shows how old each claim is.
func (p *locksPage) AgeHeading() string {
	if p.snapshot.outage {
		return "Since"
	}
	return "Age"
}

// Legend explains the table's columns.
func (p *locksPage) Legend() string {
	if p.snapshot.outage {
		return "“Since” is when the holder requested the lock."
	}
	return "Age is the time since the holder requested the lock. Under “Time left”, a bar shows the time until the lock expires. " +
		"A thin line means that no renewal is overdue, although the holder may be hung or may have just crashed."
}
