package cluster

import (
	"errors"

	"github.com/fencelock/fencelock/cluster/bootstrap"
)

var (
	// ErrInUse means that another member or tool is using the data directory, in this
	// process or another one.
	ErrInUse = errors.New("in use; stop the member that is using it, or use another directory")

	// ErrForeignDataDir means that the data directory belongs to another member, cluster
	// or program. Nothing in it was changed.
	ErrForeignDataDir = errors.New("not this member's directory")

	// ErrReplace, ErrInterrupted and ErrDisagree are the reasons to refuse a first start.
	ErrReplace     = bootstrap.ErrReplace
	ErrInterrupted = bootstrap.ErrInterrupted
	ErrDisagree    = bootstrap.ErrDisagree

	// ErrRemoved means that the member is no longer part of its cluster. Its data
	// directory cannot be used again; a replacement starts with an empty one.
	ErrRemoved = errors.New("removed from the cluster")
)
