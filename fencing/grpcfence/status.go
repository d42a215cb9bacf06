package grpcfence

import (
	"context"
	"errors"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/work"
)

// errorDomain is the domain of the ErrorInfo in a refusal's details.
const errorDomain = "fencelock"

// kind describes an error of package fencing as a status.
type kind struct {
	is     error
	reason string
	code   codes.Code
	public bool // whether the error's text may be shown to the caller
}

// kinds returns all kinds, in the order in which an error is compared with them: an
// unknown outcome takes precedence over any error joined to it.
func kinds() []kind {
	return []kind{
		{fencing.ErrUncertain, "OUTCOME_UNKNOWN", codes.Unknown, false},
		{fencing.ErrStale, "STALE", codes.FailedPrecondition, true},
		{fencing.ErrNotHeld, "NOT_HELD", codes.FailedPrecondition, true},
		{fencing.ErrNotIssued, "NOT_ISSUED", codes.FailedPrecondition, true},
		{fencing.ErrWrongGuard, "WRONG_GUARD", codes.FailedPrecondition, true},
		{fencing.ErrMissing, "MISSING", codes.InvalidArgument, true},
		{fencing.ErrMalformed, "MALFORMED", codes.InvalidArgument, true},
		{fencing.ErrInvalidName, "INVALID_NAME", codes.InvalidArgument, true},
		{fencing.ErrUnavailable, "UNAVAILABLE", codes.Unavailable, false},
	}
}

// refusal is both an error of package fencing and a status.
type refusal struct {
	status *status.Status
	is     error
}

func (r *refusal) Error() string              { return r.status.Message() }
func (r *refusal) Unwrap() error              { return r.is }
func (r *refusal) GRPCStatus() *status.Status { return r.status }

// statusError is an error that has a status.
type statusError interface {
	error
	GRPCStatus() *status.Status
}

// ToStatus converts a refusal, or an error that wraps one, to an error that has a status and still
// works with errors.Is. It returns nil and any other error unchanged.
func ToStatus(err error) error {
	_, converted := err.(*refusal)
	first, _ := errors.AsType[statusError](err) // gRPC sends the first status in a joined error, which may be a refusal
	_, passedOn := first.(*uncertainError)
	if converted || passedOn { // these already have a status
		return err
	}

	for _, k := range kinds() {
		if errors.Is(err, k.is) {
			return k.refusal(err)
		}
	}
	return err
}

func (k kind) refusal(err error) error {
	message, is := k.is.Error(), k.is
	info := &errdetails.ErrorInfo{Reason: k.reason, Domain: errorDomain}
	var stale *fencing.StaleError
	var busy *work.BusyError
	if errors.As(err, &stale) && k.is == fencing.ErrStale {
		message, is = stale.Error(), stale
		info.Metadata = map[string]string{"guard": stale.Guard, "token": stale.Token.String(), "highest": stale.Highest.String()}
	} else if errors.As(err, &busy) && k.is == fencing.ErrUnavailable {
		message = busy.Error()
	} else if k.public {
		message = err.Error()
	}

	st := status.New(k.code, message)
	if detailed, err := st.WithDetails(info); err == nil {
		st = detailed
	}
	return &refusal{st, is}
}

// notEntered returns the answer to a call that the fence did not admit. An error that is
// not a refusal means that the call's context has ended, or that the fence itself has
// failed.
func notEntered(ctx context.Context, err error) error {
	answer := ToStatus(err)
	if r := (*refusal)(nil); errors.As(answer, &r) {
		return answer
	}
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	return ToStatus(fencing.ErrUnavailable)
}

// FromStatus converts err's status back to the original error of package fencing. The result keeps
// the status. It returns nil and any other error unchanged.
func FromStatus(err error) error {
	st, ok := status.FromError(err)
	if err == nil || !ok {
		return err
	}

	for _, detail := range st.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetDomain() == errorDomain {
			for _, k := range kinds() {
				if k.reason == info.GetReason() {
					return &refusal{st, refused(k.is, info.GetMetadata())}
				}
			}
		}
	}
	return err
}

func refused(is error, metadata map[string]string) error {
	token, tokenErr := fencing.ParseToken(metadata["token"])
	highest, highestErr := fencing.ParseToken(metadata["highest"])
	if is == fencing.ErrStale && errors.Join(tokenErr, highestErr) == nil {
		return &fencing.StaleError{Guard: metadata["guard"], Token: token, Highest: highest}
	}
	return is
}
