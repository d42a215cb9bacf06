// Package outcome sends requests to the members of an etcd cluster until one of them
// answers, and explains errors: whether a request was certainly not applied or its outcome
// is unknown, and what to tell the user.
package outcome

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
)

// Certain reports whether err proves that a write was not applied and never will be. Only
// a refusal by a member that understood the request proves this, with one of etcd's own
// errors. A proxy's refusal, a timeout, a lost connection or a member that stops proves
// nothing.
//
// A full store proves nothing either: etcd applies the write that takes the store over
// its quota, and then returns this error.
func Certain(err error) bool {
	return Answered(err) && !errors.Is(etcdError(err), rpctypes.ErrNoSpace)
}

// Answered reports whether err means that a write is decided: it may have been applied,
// but it cannot be applied later.
func Answered(err error) bool {
	if tooLarge(err) || errors.Is(err, ErrTwoClusters) {
		return true
	}
	known, ok := etcdError(err).(rpctypes.EtcdError)
	if !ok || lagging(err) {
		return false
	}
	switch known.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition,
		codes.PermissionDenied, codes.Unauthenticated, codes.OutOfRange, codes.ResourceExhausted:
		return true
	}
	return false
}

// etcdError returns the error of etcd's own that err contains, or nil if there is none.
func etcdError(err error) error {
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		return known
	}
	var carrier interface{ GRPCStatus() *status.Status }
	if errors.As(err, &carrier) && errors.As(rpctypes.Error(carrier.GRPCStatus().Err()), &known) {
		return known
	}
	return nil
}

// Transient reports whether the same request may succeed on another member, or a moment
// later.
func Transient(err error) bool {
	if WithoutPassword(err) || Answered(err) {
		return false
	}
	switch codeOf(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Internal, codes.Unknown, codes.Aborted,
		codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated: // the last three come from a proxy: etcd has its own errors for them
		return true
	}
	return lagging(err) || errors.Is(err, context.DeadlineExceeded)
}

// Silent reports whether err says that no member, or no majority, has answered. Other
// transient errors may have any cause.
func Silent(err error) bool {
	code := codeOf(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
}

// lagging reports whether a member refused a request because it is far behind in applying
// what was committed. Others may not be.
func lagging(err error) bool { return errors.Is(etcdError(err), rpctypes.ErrTooManyRequests) }

// ReadError returns the error for a request that cannot have changed anything. doing
// describes the request, as in "get balance of accounts/42"; endpoints are those that
// were tried. The result matches [fencing.ErrUnavailable] if no answer came in time, the
// error of ctx if that has ended, and otherwise the error from etcd.
func ReadError(ctx context.Context, doing string, err error, endpoints []string) error {
	switch ended := ended(ctx); {
	case errors.Is(ended, context.DeadlineExceeded):
		if errors.As(err, new(noConnection)) {
			ended = fmt.Errorf("%v: %w", err, ended)
		}
		return fmt.Errorf("%s: %w: no answer from %s in time: %w", doing, fencing.ErrUnavailable, strings.Join(endpoints, ", "), ended)
	case ended != nil:
		return fmt.Errorf("%s: %w", doing, ended)
	}
	if Transient(err) || codeOf(err) == codes.Canceled {
		return fmt.Errorf("%s: %w: no answer from %s (%v); is a majority of the members running and reachable?",
			doing, fencing.ErrUnavailable, strings.Join(endpoints, ", "), err)
	}
	return Refused(doing, err)
}

// WriteError returns the error for a request that may have changed something. If it
// certainly has not, this is the error of [Refused]. Otherwise it matches
// [fencing.ErrUncertain], and the error of ctx if that has ended.
func WriteError(ctx context.Context, doing string, err error, endpoints []string) error {
	if Certain(err) {
		return Refused(doing, err)
	}
	if Answered(err) {
		return fmt.Errorf("%w; it may have been applied all the same: %w", Refused(doing, err), fencing.ErrUncertain)
	}
	if ended := ended(ctx); ended != nil {
		return fmt.Errorf("%s: %w: %w before an answer came", doing, fencing.ErrUncertain, ended)
	}
	return fmt.Errorf("%s: %w: no answer from %s (%v); it may have been applied, or may still be",
		doing, fencing.ErrUncertain, strings.Join(endpoints, ", "), err)
}

// Refused returns the error for a request that a member understood and refused. It wraps
// err.
func Refused(doing string, err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return fmt.Errorf("%s: the cluster's store is full (%w); locks can still be released, and renewed with the TTL they have; "+
			`to make room, run "fencelock store usage", "fencelock store purge", and then "fencelock alarm clear"`, doing, err)
	case errors.Is(err, rpctypes.ErrRequestTooLarge), tooLarge(err):
		return fmt.Errorf("%s: too large for one request (%w); by default, a member accepts 1.5 MiB, reads 64 MiB, "+
			"and refuses writes of a user's session that holds many thousands of locks; a proxy may accept less", doing, err)
	case byLearner(err):
		return fmt.Errorf("%s: %w: only a learner answered (%w), which serves nobody before it is promoted; add other members to the endpoints",
			doing, fencing.ErrUnavailable, err)
	case WithoutPassword(err):
		return fmt.Errorf("%s: the login was refused (%w): this user has no password and authenticates with a client certificate; leave the user out, or give it a password", doing, err)
	case errors.Is(err, rpctypes.ErrUserEmpty):
		return fmt.Errorf("%s: this cluster has users (%w): give a user name and password, in a shell with --user, or a client certificate", doing, err)
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		return fmt.Errorf("%s: permission denied (%w); grant this user read and write on the lock's keys, under lock/, fence/, kv/ and semaphore/ in the namespace, as \"fencelock auth grant USER --prefix PREFIX/\" does", doing, err)
	}
	return fmt.Errorf("%s: %w", doing, err)
}

// byLearner reports whether a learner has refused a request. etcd's client then tries
// another endpoint by itself, if it has one.
func byLearner(err error) bool {
	return errors.Is(etcdError(err), rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner))
}

// WithoutPassword reports whether a login was refused because the user has no password.
// etcd has no error of its own for this, and returns an unknown one.
func WithoutPassword(err error) bool {
	return codeOf(err) == codes.Unknown && strings.Contains(err.Error(), "password was given for no password user")
}

// tooLarge reports whether a message was too large to reach a member: gRPC refused to
// send it, or a proxy refused to pass it on, with HTTP status 413.
func tooLarge(err error) bool {
	return Unsent(err) || codeOf(err) == codes.Unknown && strings.Contains(err.Error(), "HTTP status code received from server: 413")
}

// Unsent reports whether gRPC refused to send a request because of its size. It refuses all
// copies alike.
func Unsent(err error) bool {
	return codeOf(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "trying to send message larger than max")
}

// codeOf returns the gRPC code of an error. etcd's client returns errors either as a
// status or as its own type.
func codeOf(err error) codes.Code {
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		return known.Code()
	}
	var carrier interface{ GRPCStatus() *status.Status }
	if errors.As(err, &carrier) {
		return carrier.GRPCStatus().Code()
	}
	return codes.OK
}
