package diagnose

import (
	"context"

	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/waitgraph"
)

const maxReportedWaits = 20

// Use is what a lock is used for, if that changes what its waiters mean. It is "" for ordinary
// locks and for semaphores.
type Use = waitgraph.Use

// The uses; see package waitgraph.
const (
	Election  = waitgraph.Election
	Workers   = waitgraph.Workers
	Partition = waitgraph.Partition
	PoolLine  = waitgraph.PoolLine
)

// Graph is a [waitgraph.Graph] of the locks of this package.
type Graph struct{ waits *waitgraph.Graph }

// NewGraph returns an empty graph.
func NewGraph() *Graph { return &Graph{waitgraph.New()} }

// Add adds the waits for a lock, which must not be a semaphore.
func (g *Graph) Add(l Lock) { g.waits.Add(l.Name, stored(l.Holders), stored(l.Waiters)) }

// UseOf returns what a lock is used for. It knows a partition only if its group's workers are in the graph.
func (g *Graph) UseOf(l Lock) Use {
	if l.Semaphore || len(l.Holders) == 0 {
		return ""
	}
	return g.waits.UseOf(l.Name, stored(l.Holders[:1]))
}

// Contended reports whether somebody waits for an ordinary lock or a semaphore.
func (g *Graph) Contended(l Lock) bool { return len(l.Waiters) > 0 && g.UseOf(l) == "" }

func (g *Graph) chain(ctx context.Context, holders []Claim) []waitgraph.Wait {
	return g.waits.Chain(ctx, stored(holders))
}

// stored undoes [ClaimOf], as far as a graph needs it.
func stored(claims []Claim) []keys.Claim {
	list := make([]keys.Claim, len(claims))
	for i, c := range claims {
		value := keys.ClaimValue{Owner: c.Owner, Mode: keys.Mode(c.Mode), Since: c.Since}
		if c.Candidate {
			value.Value = []byte{}
		}
		list[i] = keys.Claim{ClaimValue: value, Lock: c.Lock, Key: c.Key, Token: c.Token, Lease: int64(c.Lease)}
	}
	return list
}
