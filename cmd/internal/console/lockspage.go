package console

import (
	"fmt"
	"iter"
	"net/url"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
)

// maxRows is the maximum number of rows in a table. If there are more locks, large
// prefixes are folded into one row each. Locks beyond the last row can be found by a
// search.
const maxRows = 100

// maxUnfolded is the largest number of locks that a prefix can have without being folded.
const maxUnfolded = 5

// locksPage is the data for the list of locks.
type locksPage struct {
	snapshot *snapshot

	// The search and the filters.
	Query, Kind, Prefix string
	Tree                []filter
	Kinds               []filter

	// The locks that pass the search and the filters.
	Sections  []section
	Matches   int
	Elsewhere int   // the number of locks that pass the search, but not the filters
	Unlisted  *lock // the lock whose name is the search text, if nothing with that name is listed
	Forbidden bool  // the viewer may not read Unlisted

	// A summary of all locks, whether they are shown or not.
	Total, Contended int
	Unchecked        int // locks with waiters that may be stuck
	FirstStuck       *lock
	Longest          *lock // the lock with the longest wait, if any is known
	Waiters          bool  // some lock has waiters, even if it is an election
	Partial          bool  // the viewer may read only some of the locks

	OverdueJobs *jobAlert
	JobsNote    string // anything else about the jobs that needs attention
	JobsHidden  bool   // the viewer may not read the jobs
}

// filter is a prefix or a kind of lock that the viewer can choose.
type filter struct {
	Name, Link string
	Count      int
	Depth      int
	Chosen     bool
	Stuck      bool
}

// section is a part of the table.
type section struct {
	Title string
	Stuck bool
	Count int
	Rows  []row
	More  int // rows that are not shown
}

// row is one lock, or all locks below a prefix.
type row struct {
	lock
	Folded int // the number of locks below the prefix, or 0 for a single lock
}

func (c *Console) locksPage(v *viewer, s *snapshot, f *frame) error {
	jobs, jobsErr := c.jobsFor(v, s)

	// Building the list visits every lock, so viewers take turns.
	select {
	case c.listing <- struct{}{}:
		defer func() { <-c.listing }()
	case <-v.Context().Done():
		return v.Context().Err()
	}

	f.Template = "locks"
	p := newLocksPage(s, v.URL.Query())
	p.Partial = !slices.Contains(v.prefixes, "")
	p.Forbidden = p.Unlisted != nil && !covers(v.prefixes, p.Unlisted.Name)
	p.JobsHidden = auth.Refused(jobsErr) // a role may allow locks, but not their records
	if !s.outage && !p.JobsHidden {
		p.OverdueJobs = jobs.alert(jobOverdue)
		p.JobsNote = jobs.frontPageNote()
	}
	f.Page = p

	switch {
	case s.outage:
		f.Title = "Not live"
	case s.stuck > 0:
		f.Title = fmt.Sprintf("%d stuck", s.stuck)
	case p.OverdueJobs != nil:
		f.Title = p.OverdueJobs.String()
	default:
		f.Title = count(len(s.locks), "lock", "locks")
	}
	return nil
}

func newLocksPage(s *snapshot, query url.Values) *locksPage {
	p := &locksPage{
		snapshot:  s,
		Query:     query.Get("q"),
		Kind:      query.Get("kind"),
		Prefix:    query.Get("in"),
		Total:     len(s.locks),
		Unchecked: s.unchecked,
	}

	search := strings.ToLower(p.Search())
	var all, chosen []*lock
	kinds := map[string]int{}
	for i := range s.locks {
		l := &s.locks[i]
		all = append(all, l)

		if l.Contended() {
			p.Contended++
		}
		if l.Wait() != nil && (p.Longest == nil || longerWaitFirst(l, p.Longest) < 0) {
			p.Longest = l
		}
		p.Waiters = p.Waiters || len(l.Waiters) > 0
		kinds[l.Kind()]++
		if l.Why != "" && p.FirstStuck == nil {
			p.FirstStuck = l
		}

		switch {
		case !l.matches(search):
		case p.names(l), strings.HasPrefix(l.Name, p.Prefix) && (p.Kind == "" || p.Kind == l.Kind()):
			chosen = append(chosen, l)
		case search != "":
			p.Elsewhere++
		}
	}

	p.Matches = len(chosen)
	listed := slices.ContainsFunc(chosen, func(l *lock) bool { return l.Name == p.Search() })
	if !listed && fencing.CheckName(p.Search()) == nil {
		p.Unlisted = new(s.find(p.Search(), false))
	}

	for _, kind := range []struct{ id, name string }{
		{kindSemaphore, "Semaphores"},
		{kindElection, "Elections"},
		{kindPartition, "Partitions"},
		{kindManual, "Manual holds"},
	} {
		if n := kinds[kind.id]; n > 0 {
			p.Kinds = append(p.Kinds, filter{Name: kind.name, Link: link("kind", kind.id), Count: n, Chosen: p.Kind == kind.id})
		}
	}

	p.Tree = []filter{{Name: "All", Link: Path, Count: p.Total, Chosen: p.Prefix == "" && p.Kind == ""}}
	p.Tree = append(p.Tree, tree(all, "", p.Prefix, 0)...)
	p.addSections(chosen)
	return p
}

// Search returns the search text without the spaces around it.
func (p *locksPage) Search() string { return diagnose.Trim(p.Query) }

// names reports whether the search text is a lock's whole name. Such a lock is listed first, whatever the filters.
func (p *locksPage) names(l *lock) bool { return l.Name == p.Search() || l.Name == p.Query }

// UnfilteredLink returns the address of the same search among all locks.
func (p *locksPage) UnfilteredLink() string { return link("q", p.Query) }

// link returns the address of the list with one parameter.
func link(key, value string) string { return Path + "?" + url.Values{key: {value}}.Encode() }

// matches reports whether text, which must be in lower case, occurs in the lock's name or in the owner or user of any claim.
func (l *lock) matches(text string) bool {
	if text == "" || strings.Contains(strings.ToLower(l.Name), text) {
		return true
	}

	for _, c := range slices.Concat(l.Holders, l.Waiters) {
		if strings.Contains(strings.ToLower(c.Owner), text) || strings.Contains(strings.ToLower(c.User), text) {
			return true
		}
	}
	return false
}

// byPrefix splits sorted locks by the next segment of their names below parent. A lock without
// further segments is yielded alone, with an empty prefix.
func byPrefix(locks []*lock, parent string) iter.Seq2[string, []*lock] {
	return func(yield func(string, []*lock) bool) {
		for len(locks) > 0 {
			prefix, n := "", 1
			if segment, _, deeper := strings.Cut(strings.TrimPrefix(locks[0].Name, parent), "/"); deeper {
				prefix = parent + segment + "/"
				for n < len(locks) && strings.HasPrefix(locks[n].Name, prefix) {
					n++
				}
			}

			if !yield(prefix, locks[:n]) {
				return
			}
			locks = locks[n:]
		}
	}
}

// tree returns the prefixes one level below parent, and expands the branch that leads to chosen.
func tree(locks []*lock, parent, chosen string, depth int) []filter {
	var list []filter
	for prefix, below := range byPrefix(locks, parent) {
		if prefix == "" || len(list) >= maxRows {
			continue
		}

		list = append(list, filter{
			Name:   prefix[len(parent):],
			Link:   link("in", prefix),
			Count:  len(below),
			Depth:  depth,
			Chosen: prefix == chosen,
			Stuck:  slices.ContainsFunc(below, func(l *lock) bool { return l.Why != "" }),
		})

		if strings.HasPrefix(chosen, prefix) {
			list = append(list, tree(below, prefix, chosen, depth+1)...)
		}
	}
	return list
}

// addSections sorts locks into the sections of the table.
func (p *locksPage) addSections(locks []*lock) {
	var stuck, contended, held []*lock
	for _, l := range locks {
		switch {
		case l.Why != "":
			stuck = append(stuck, l)
		case l.Contended():
			contended = append(contended, l)
		default:
			held = append(held, l)
		}
	}

	p.addSection(section{Title: "Stuck", Stuck: true}, stuck)
	p.addSection(section{Title: "Contended"}, contended)
	p.addSection(section{Title: "Held"}, held)
}

func (p *locksPage) addSection(s section, locks []*lock) {
	if len(locks) == 0 {
		return
	}

	s.Count = len(locks)
	fold := len(locks) > maxRows && p.Search() == ""
	if !fold { // folding requires the locks to stay sorted by name
		slices.SortStableFunc(locks, longerWaitFirst)

		named := slices.DeleteFunc(slices.Clone(locks), func(l *lock) bool { return !p.names(l) })
		locks = append(named, slices.DeleteFunc(locks, p.names)...)
	}

	for prefix, below := range byPrefix(locks, p.Prefix) {
		if fold && len(below) > maxUnfolded {
			oldest := *slices.MinFunc(below, func(a, b *lock) int { return a.Holder().Since.Compare(b.Holder().Since) })
			oldest.Name = prefix
			oldest.Why = "" // the row stands for many locks, and the reason applies to only one
			s.add(row{lock: oldest, Folded: len(below)})
			continue
		}
		for _, l := range below {
			s.add(row{lock: *l})
		}
	}

	p.Sections = append(p.Sections, s)
}

func (s *section) add(r row) {
	if len(s.Rows) == maxRows {
		s.More++
		return
	}
	s.Rows = append(s.Rows, r)
}

// Link returns the address of the row's lock, or of the list of the locks that it stands for.
func (r row) Link() string {
	if r.Folded > 0 {
		return link("in", r.Name)
	}
	return r.lock.Link()
}
