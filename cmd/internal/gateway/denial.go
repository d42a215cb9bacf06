package gateway

import (
	"cmp"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/internal/engine/kvstore"
)

// scoped is the input of a request for a lock or a prefix. Its subject is empty if the request is for all locks.
type scoped interface{ subject() string }

func (in LockPath) subject() string         { return in.Lock }
func (in locksInput) subject() string       { return in.Prefix }
func (in peekAllInput) subject() string     { return in.Prefix }
func (in openSessionInput) subject() string { return in.Prefix }
func (in historyInput) subject() string     { return cmp.Or(in.Name, in.Prefix) }
func (in eventsInput) subject() string      { return cmp.Or(in.Name, in.Prefix) }

// deniedError is a member's "permission denied", with the subject of the request.
type deniedError struct {
	error
	subject string
}

func (e deniedError) Unwrap() error { return e.error }

// withSubject adds the subject of a request to its denial. It returns other errors as they are.
func withSubject(err error, input any) error {
	if in, ok := input.(scoped); ok && errors.Is(err, rpctypes.ErrPermissionDenied) {
		return deniedError{err, in.subject()}
	}
	return err
}

// withDeniedLock is like [withSubject], for a request under several locks.
func withDeniedLock(err error) error {
	if lock := kvstore.LockOf(err); lock != "" && errors.Is(err, rpctypes.ErrPermissionDenied) {
		return deniedError{err, lock}
	}
	return err
}

// denialOf returns the detail of the problem "denied". It names no command, because the users may be managed by "auth apply".
func denialOf(err error) string {
	const advice = "ask an administrator for access. A read-only user may not take, break or write"
	denied, ok := errors.AsType[deniedError](err)
	switch {
	case !ok:
		return "the user's roles do not allow this request: " + advice
	case denied.subject == "":
		return "the user's roles do not allow this request for all locks: pass a prefix that the user was granted, or " + advice
	}
	return "this request needs " + diagnose.NeededAccess(denied.subject) + ": " + advice
}
