package cluster

import (
	"errors"

	"github.com/fencelock/fencelock/cluster/internal/bootstrap"
	"github.com/fencelock/fencelock/cluster/internal/datadir"
	"github.com/fencelock/fencelock/cluster/internal/integrity"
	"github.com/fencelock/fencelock/cluster/internal/node"
)

var (
	// ErrInUse means that another member or tool is using the data directory, in this
	// process or another one.
	ErrInUse = datadir.ErrInUse

	// ErrForeignDataDir means that the data directory belongs to another member, cluster
	// or program. Nothing in it was changed.
	ErrForeignDataDir = datadir.ErrForeign

	// ErrInsecure means that a new, empty cluster was not founded, because it would have
	// been open to other hosts. See [Config.Insecure].
	ErrInsecure = bootstrap.ErrInsecure

	// ErrReplace means that the member has lost its data, while its cluster still exists.
	// It has to be replaced, and must not start a second history.
	ErrReplace = bootstrap.ErrReplace

	// ErrRemoved means that the member is no longer part of its cluster. Its data
	// directory cannot be used again; a replacement starts with an empty one.
	ErrRemoved = node.ErrRemoved

	// ErrForgotten means that the data directory lacks entries that the member has acknowledged
	// to the others. The directory must not be used any more, not even while the other members are
	// stopped: if the only other member with those entries is lost, their tokens would be
	// issued again.
	ErrForgotten = node.ErrForgotten

	// ErrDamaged means that the member's log or database is damaged. The member has to be
	// replaced, or restored from a snapshot if it is the only one.
	ErrDamaged = integrity.ErrDamaged
)

// errClash means that a member cannot join, because another one has its name or address.
var errClash = errors.New("clash with a member of the cluster")
