package gateway

import (
	"cmp"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/internal/engine/kvstore"
	"github.com/fencelock/fencelock/internal/wire/keys"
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

// denialOf returns the detail of the problem "denied". user is empty if it is not known. The detail names no command,
// because the users may be managed by "auth apply".
func denialOf(err error, user string) string {
	const advice = "ask an administrator for access. A read-only user may not take, break or write"
	refusal := "the user's roles do not allow this request"
	if user != "" {
		refusal = fmt.Sprintf("the roles of the user %q do not allow this request", user)
	}

	denied, ok := errors.AsType[deniedError](err)
	switch {
	case !ok:
		return refusal + ": " + advice
	case denied.subject == "":
		return refusal + " for all locks: pass a prefix that the user was granted, or " + advice
	}
	return refusal + ", which needs " + keys.NeededAccess(denied.subject) + ": " + advice
}
