package conn

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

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
	return Decided(err) && !errors.Is(etcdError(err), rpctypes.ErrNoSpace)
}

// Decided reports whether err means that the outcome of a write is final: it may have been applied, but it cannot be
// applied later. A refusal under overload does not count, because it is [Transient].
func Decided(err error) bool {
	if tooLarge(err) || errors.Is(err, ErrTwoClusters) {
		return true
	}

	known, ok := etcdError(err).(rpctypes.EtcdError)
	if !ok || Overloaded(err) {
		return false
	}

	switch known.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition,
		codes.PermissionDenied, codes.Unauthenticated, codes.OutOfRange, codes.ResourceExhausted:
		return true
	}
	return false
}

// etcdError returns the rpctypes.EtcdError that err contains, or nil if there is none.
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
	if withoutPassword(err) || Decided(err) {
		return false
	}
	switch codeOf(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Internal, codes.Unknown, codes.Aborted,
		codes.Unimplemented, codes.PermissionDenied, codes.Unauthenticated: // these three come from a proxy; etcd uses its own errors
		return true
	}
	return Overloaded(err) || errors.Is(err, context.DeadlineExceeded)
}

// ErrSilent means that the caller's deadline passed while a request was in flight, and that nothing else went
// wrong. It does not prove an outage: the cluster, or this process, may just be slow.
var ErrSilent = errors.New("no answer")

const overloadText = "the members are overloaded, and refuse new work for now; try again later, or see docs/operations/scaling.md"

// NoEffectError returns the error for a failed request that is safe to retry: a read, a write
// that was never sent, or a request that is harmless if it was applied, such as the grant or renewal of a lease. op
// describes the request, as in "get balance of accounts/42". The result matches [fencing.ErrUnavailable] if no
// answer came in time, the error of ctx if that has ended, and otherwise the error from etcd.
func (c *Conn) NoEffectError(ctx context.Context, op string, err error) error {
	switch ended := CallerErr(ctx); {
	case Overloaded(err) && ended == nil:
		return fmt.Errorf("%s: cluster %w: %s", op, fencing.ErrUnavailable, overloadText)
	case Overloaded(err) && errors.Is(ended, context.DeadlineExceeded):
		return fmt.Errorf("%s: cluster %w: %s: %w", op, fencing.ErrUnavailable, overloadText, ended)
	case errors.Is(ended, context.DeadlineExceeded):
		noAnswer := errors.New("no answer")
		if errors.As(err, new(noConnection)) {
			ended = fmt.Errorf("%v: %w", err, ended)
		} else if reason := c.unreachable.Load(); reason != nil {
			ended = fmt.Errorf("%v: %w", *reason, ended)
		} else if endedByContext(err) {
			noAnswer = ErrSilent
		}
		return c.withProxyAdvice(fmt.Errorf("%s: cluster %w: %w from %s in time: %w",
			op, fencing.ErrUnavailable, noAnswer, c.endpoints(), ended))
	case ended != nil:
		return fmt.Errorf("%s: %w", op, ended)
	case Transient(err), codeOf(err) == codes.Canceled:
		if reason := c.unreachable.Load(); reason != nil && endedByContext(err) {
			err = *reason // gRPC knows only the last dial, and a refused certificate may look like a broken pipe
		}
		return c.withProxyAdvice(fmt.Errorf(
			"%s: cluster %w: no answer from %s (%v); is a majority of the members running and reachable?",
			op, fencing.ErrUnavailable, c.endpoints(), err))
	}
	return c.RefusalError(op, err)
}

// WriteError returns the error for a request that may have changed something. If the request certainly had no
// effect, the result is that of [Conn.RefusalError]. Otherwise it matches [fencing.ErrUncertain], and also ctx.Err if
// ctx has ended.
func (c *Conn) WriteError(ctx context.Context, op string, err error) error {
	switch ended := CallerErr(ctx); {
	case Certain(err):
		return c.RefusalError(op, err)
	case Decided(err):
		return fmt.Errorf("%w; it may have been applied all the same: %w", c.RefusalError(op, err), fencing.ErrUncertain)
	case ended != nil:
		return c.withProxyAdvice(fmt.Errorf("%s: %w: %w before an answer came", op, fencing.ErrUncertain, ended))
	}
	return c.withProxyAdvice(fmt.Errorf("%s: %w: no answer from %s (%v); it may have been applied, or may still be",
		op, fencing.ErrUncertain, c.endpoints(), err))
}

// RefusedDuplicate returns the error for a write that was sent several times and refused once. It does not
// use [Conn.RefusalError], whose error may match ErrUnavailable and so imply that nothing was changed.
func RefusedDuplicate(op string, err error) error {
	return fmt.Errorf("%s: %w: one duplicate of the request was refused (%w), but another may have been applied",
		op, fencing.ErrUncertain, err)
}

// Unavailable returns the error for a wait during which no member answered.
func (c *Conn) Unavailable() error {
	if refused := c.overloaded.Load(); refused != nil && time.Since(*refused) < 2*OverloadBackoff {
		return fmt.Errorf("cluster %w: %s", fencing.ErrUnavailable, overloadText)
	}

	err := fmt.Errorf("cluster %w: no answer from %s", fencing.ErrUnavailable, c.endpoints())
	if reason := c.unreachable.Load(); reason != nil {
		err = fmt.Errorf("%w (%v)", err, *reason)
	}
	return c.withProxyAdvice(err)
}

// RefusalError returns the error for a request that a member understood and refused. It wraps
// err, and says what to do unless an earlier call has already said so.
func (c *Conn) RefusalError(op string, err error) error {
	if errors.As(err, new(advisedError)) {
		return fmt.Errorf("%s: %w", op, err)
	}
	return advisedError{c.advise(op, err)}
}

// advisedError marks a result of [Conn.RefusalError].
type advisedError struct{ error }

func (e advisedError) Unwrap() error { return e.error }

// advise wraps a refusal with what the user can do about it.
func (c *Conn) advise(op string, err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return fmt.Errorf("%s: the cluster's store is full (%w); locks can still be released, and renewed with the TTL they have; "+
			`raise the members' --quota, or make room with "fencelock store usage" and "fencelock store purge"; `+
			`then run "fencelock alarm clear"`, op, err)
	case errors.Is(err, rpctypes.ErrRequestTooLarge), tooLarge(err):
		return fmt.Errorf("%s: too large for one request (%w); by default, a member accepts 1.5 MiB, reads 64 MiB, "+
			"and refuses writes of a session that holds many thousands of locks; a proxy may accept less", op, err)
	case byLearner(err):
		return fmt.Errorf("%s: cluster %w: only a learner answered (%w), and it serves no requests until it is promoted; "+
			"add other members to the endpoints", op, fencing.ErrUnavailable, err)
	case withoutPassword(err):
		return fmt.Errorf("%s: the login was refused (%w): this user has no password and authenticates with a client certificate; "+
			"leave the user out, or give it a password", op, err)
	case errors.Is(err, rpctypes.ErrUserEmpty):
		return fmt.Errorf("%s: this cluster has users, or expects them (%w): give a user name and password, in a shell with --user, "+
			`a JWT, or a client certificate; while authentication is off, only a certificate works, until "fencelock auth enable"`, op, err)
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		return fmt.Errorf("%s: %w: %s is read-only or has no rights here; ask an administrator for access, "+
			"unless these locks have moved to another cluster", op, err, c.describeUser())
	}
	return fmt.Errorf("%s: %w", op, err)
}

// HandshakeFailed reports whether the client has never connected because the TLS handshake fails. That is a
// configuration mistake, which waiting will not fix. Once a connection has succeeded, a failed handshake is
// an outage like any other: a proxy may have lost its members, or a certificate may be about to be replaced.
func (c *Conn) HandshakeFailed() bool {
	reason := c.unreachable.Load()
	return reason != nil && reason.isTLS() && c.numConnected.Load() == 0
}

// byLearner reports whether a learner refused a request. etcd's client then tries another endpoint on its
// own, if it has one.
func byLearner(err error) bool {
	return errors.Is(etcdError(err), rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner))
}

// withoutPassword reports whether a login was refused because the user has no password. etcd has no dedicated
// error for this, and returns the code Unknown.
func withoutPassword(err error) bool {
	return codeOf(err) == codes.Unknown && strings.Contains(err.Error(), "password was given for no password user")
}

// tooLarge reports whether a message was too large to reach a member: gRPC refused to
// send it, or a proxy refused to pass it on, with HTTP status 413.
func tooLarge(err error) bool {
	return unsent(err) ||
		(codeOf(err) == codes.Unknown && strings.Contains(err.Error(), "HTTP status code received from server: 413"))
}

// unsent reports whether gRPC refused to send a request because of its size. In that case it refuses every
// duplicate, too.
func unsent(err error) bool {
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
