package diagnose

import (
	"context"
	"fmt"

	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/waitgraph"
)

const maxReportedWaits = 20

// Graph is a [waitgraph.Graph] of the locks of this package.
type Graph struct{ waits *waitgraph.Graph }

// NewGraph returns an empty graph.
func NewGraph() *Graph { return &Graph{waitgraph.New()} }

// Add adds the waits for a lock, which must not be a semaphore.
func (g *Graph) Add(l Lock) { g.waits.Add(l.Name, stored(l.Holders), stored(l.Waiters)) }

func (g *Graph) chain(ctx context.Context, holders []Claim) []waitgraph.Wait {
	return g.waits.Chain(ctx, stored(holders))
}

// Link is one wait in a chain.
type Link struct {
	Lock string // the lock that is waited for
	Text string // a sentence that says who waits for it and who holds it; safe to print
}

// Links returns the start of the longest chain of waits for other locks that begins with one of the holders.
func (g *Graph) Links(ctx context.Context, holders []Claim) []Link {
	return linksOf(g.chain(ctx, holders))
}

func linksOf(chain []waitgraph.Wait) []Link {
	var links []Link
	for _, w := range chain[:min(len(chain), maxReportedWaits)] {
		text := fmt.Sprintf("%s, which %s holds with token %v.", describeWait(w), ClaimOf(w.Holder).Who(), w.Holder.Token)
		links = append(links, Link{Lock: w.Waiter.Lock, Text: text})
	}
	return links
}

// describeWait says who waits for which lock, as a clause.
func describeWait(w waitgraph.Wait) string {
	who := ClaimOf(w.Waiter).Who()
	if w.Held.Lease != w.Waiter.Lease {
		who += ", nested inside the lock " + Visible(w.Held.Lock) + ","
	}
	return who + " is waiting for " + Visible(w.Waiter.Lock)
}

// stored is the inverse of [ClaimOf], for the fields that a graph needs.
func stored(claims []Claim) []keys.Claim {
	list := make([]keys.Claim, len(claims))
	for i, c := range claims {
		list[i] = keys.Claim{ClaimValue: c.value(), Lock: c.Lock, Key: c.Key, Token: c.Token, Lease: int64(c.Lease)}
	}
	return list
}
