package console

import (
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// maxRows is the maximum number of rows in a table. If there are more locks, large
// prefixes are folded into one row each. Locks beyond the last row can be found by a
// search.
const maxRows = 100

// locksPage is the data for the list of locks.
type locksPage struct {
	Query, Kind, Prefix string
	Tree                []branch
	Kinds               []branch
	Groups              []group
	Total, Waiting      int // of all locks, shown or not
	Unchecked           int // locks with waiters that may be stuck
	First               lock
	Found               int // number of search results; -1: there was no search
}

// branch is a prefix or a kind of lock that the viewer can choose.
type branch struct {
	Name, Link string
	Count      int
	Depth      int
	Chosen     bool
	Stuck      bool
}

// group is a section of the table.
type group struct {
	Title string
	Count int
	Rows  []row
	More  int // rows that are not shown
}

// row is one lock, or all locks below a prefix.
type row struct {
	lock
	Folded int // number of locks below the prefix; 0: it is a single lock
	Link   string
}

func (s *Console) locksPage(r *http.Request, now *scene, f *frame) error {
	q := r.URL.Query()
	p := locksPage{Query: q.Get("q"), Kind: q.Get("kind"), Prefix: q.Get("in"), Total: len(now.locks), Unchecked: now.unchecked, Found: -1}
	f.View, f.Page, f.Title = "locks", &p, fmt.Sprintf("%d locks", p.Total)
	var all, chosen []*lock
	kinds := map[string]int{}
	for i := range now.locks {
		l := &now.locks[i]
		all = append(all, l)
		p.Waiting += len(l.Waiters)
		kinds[l.Kind()]++
		if l.Why != "" && p.First.Name == "" {
			p.First = *l
		}
		if strings.HasPrefix(l.Name, p.Prefix) && (p.Kind == "" || p.Kind == l.Kind()) && l.has(strings.ToLower(p.Query)) {
			chosen = append(chosen, l)
		}
	}
	if f.Stuck > 0 {
		f.Title = fmt.Sprintf("%d stuck", f.Stuck)
	}
	if p.Query != "" {
		p.Found = len(chosen)
	}
	for _, kind := range []struct{ id, name string }{{"semaphore", "Semaphores"}, {"election", "Elections"}, {"hold", "Held by hand"}} {
		if n := kinds[kind.id]; n > 0 {
			p.Kinds = append(p.Kinds, branch{Name: kind.name, Link: link(url.Values{"kind": {kind.id}}), Count: n, Chosen: p.Kind == kind.id})
		}
	}
	p.Tree = append([]branch{{Name: "All", Link: Path, Count: p.Total, Chosen: p.Prefix == "" && p.Kind == ""}}, tree(all, "", p.Prefix, 0)...)
	p.group(chosen)
	return nil
}

func link(q url.Values) string { return Path + "?" + q.Encode() }

// Others says how the locks are that are not known to be stuck.
func (p locksPage) Others(stuck int) string {
	switch n := p.Total - stuck; {
	case p.Unchecked > 0:
		return thousands(p.Unchecked) + " with waiters could not be checked."
	case n > 1:
		return "The other " + thousands(n) + " locks are fine."
	case n == 1:
		return "The other one is fine."
	}
	return ""
}

// thousands formats a number with commas, as in 1,284.
func thousands(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

// has reports whether a text in lower case is part of the lock's name or of an owner's.
func (l *lock) has(text string) bool {
	if text == "" || strings.Contains(strings.ToLower(l.Name), text) {
		return true
	}
	for _, c := range slices.Concat(l.Holders, l.Waiters) {
		if strings.Contains(strings.ToLower(c.Owner), text) {
			return true
		}
	}
	return false
}

// parts splits sorted locks by the next segment of their names below a prefix. A lock
// without further segments is a part of its own, with an empty prefix.
func parts(locks []*lock, in string) iter.Seq2[string, []*lock] {
	return func(yield func(string, []*lock) bool) {
		for n := 0; len(locks) > 0; locks = locks[n:] {
			segment, _, deeper := strings.Cut(strings.TrimPrefix(locks[0].Name, in), "/")
			prefix := in + segment + "/"
			if n = 1; !deeper {
				prefix = ""
			}
			for deeper && n < len(locks) && strings.HasPrefix(locks[n].Name, prefix) {
				n++
			}
			if !yield(prefix, locks[:n]) {
				return
			}
		}
	}
}

// tree returns the prefixes one level below in. Below the one that leads to chosen, it
// also returns the next level, and so on.
func tree(locks []*lock, in, chosen string, depth int) (list []branch) {
	for prefix, part := range parts(locks, in) {
		if prefix == "" || len(list) >= maxRows {
			continue
		}
		stuck := slices.ContainsFunc(part, func(l *lock) bool { return l.Why != "" })
		list = append(list, branch{prefix[len(in):], link(url.Values{"in": {prefix}}), len(part), depth, prefix == chosen, stuck})
		if strings.HasPrefix(chosen, prefix) {
			list = append(list, tree(part, prefix, chosen, depth+1)...)
		}
	}
	return list
}

// group sorts locks into sections: stuck, waited for, and the rest.
func (p *locksPage) group(locks []*lock) {
	var sorted [3][]*lock
	for _, l := range locks {
		i := 2
		if l.Why != "" {
			i = 0
		} else if len(l.Waiters) > 0 {
			i = 1
		}
		sorted[i] = append(sorted[i], l)
	}
	for i, title := range []string{"Stuck", "Contended", "Held, no waiters"} {
		g := group{Title: title, Count: len(sorted[i])}
		for prefix, part := range parts(sorted[i], p.Prefix) {
			const few = 5
			if g.Count > maxRows && p.Query == "" && prefix != "" && len(part) > few {
				if len(g.Rows) == maxRows {
					g.More++
					continue
				}
				oldest := *slices.MinFunc(part, func(a, b *lock) int { return a.since.Compare(b.since) })
				oldest.Name = prefix
				g.Rows = append(g.Rows, row{oldest, len(part), link(url.Values{"in": {prefix}})})
				continue
			}
			for _, l := range part {
				if len(g.Rows) == maxRows {
					g.More++
					continue
				}
				g.Rows = append(g.Rows, row{lock: *l, Link: l.Link()})
			}
		}
		if g.Count > 0 {
			p.Groups = append(p.Groups, g)
		}
	}
}
