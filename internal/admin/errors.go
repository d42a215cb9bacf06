package admin

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/envproxy"
)

// ErrNotFound means that a member, a user, a role or a permission does not exist.
var ErrNotFound = errors.New("not found")

// ErrConfiguredAdmin is a member's refusal to delete or demote a user who would become an administrator again when the member restarts.
var ErrConfiguredAdmin = status.Error(codes.FailedPrecondition,
	"the user is in --auth-admins, so a restart would make it an administrator again; first restart all members without it in that list")

// effect says whether a request can change anything.
type effect bool

const (
	readOnly effect = false
	mayWrite effect = true
)

// explain translates an error from etcd's client into one of the errors that the package comment describes.
func (c *Client) explain(op string, err error, effect effect) error {
	const login = "log in as one with --user, --jwt-file or a client certificate"
	endpoints := strings.Join(c.etcd.Endpoints(), ", ")

	switch {
	case err == nil:
		return nil
	case !refused(err) && effect == mayWrite:
		return c.withProxyAdvice(fmt.Errorf("%s: %w: no answer from %s (%w); it may have been applied, or may still be",
			op, fencing.ErrUncertain, endpoints, err))
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("%s: %w", op, err)
	case !refused(err):
		return c.withProxyAdvice(fmt.Errorf(
			"%s: cluster %w: no answer from %s (%w); is a majority of the members running and reachable?",
			op, fencing.ErrUnavailable, endpoints, err))
	case errors.Is(err, rpctypes.ErrUserEmpty):
		return fmt.Errorf("%s: this cluster has users (%w), and this needs an administrator: %s", op, err, login)
	case isAny(err, rpctypes.ErrPermissionDenied, rpctypes.ErrAuthFailed, rpctypes.ErrInvalidAuthToken):
		return fmt.Errorf("%s: only an administrator may do this: %s (%w)", op, login, err)
	case isAny(err, rpctypes.ErrUserNotFound, rpctypes.ErrRoleNotFound, rpctypes.ErrRoleNotGranted, rpctypes.ErrPermissionNotGranted):
		return fmt.Errorf("%s: %w: %w", op, ErrNotFound, err)
	case errors.Is(err, rpctypes.ErrInvalidAuthMgmt):
		return fmt.Errorf("%s: %w; root keeps its user and role while authentication is on: turn it off first", op, err)
	case status.Code(err) == codes.FailedPrecondition:
		return fmt.Errorf("%s: %w", op, statusError{err})
	}
	return fmt.Errorf("%s: %w", op, err)
}

// withProxyAdvice extends the error for a request that got no answer, if the request went through a proxy.
func (c *Client) withProxyAdvice(err error) error { return envproxy.Explain(err, c.etcd.Endpoints()) }

// statusError prints a gRPC error's message without the "rpc error: code = ..." in front of it.
type statusError struct{ err error }

func (e statusError) Error() string { return status.Convert(e.err).Message() }
func (e statusError) Unwrap() error { return e.err }

// refused reports whether err proves that a request was understood and not applied. A timeout, a lost connection or a
// proxy's error proves nothing. A learner's refusal does not count either, because another member may accept the request.
func refused(err error) bool {
	if strings.Contains(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner)) {
		return false
	}

	known, ok := errors.AsType[rpctypes.EtcdError](err)
	if !ok {
		return status.Code(err) == codes.FailedPrecondition // the request was never sent; proxies do not use this code
	}
	switch known.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition,
		codes.PermissionDenied, codes.Unauthenticated, codes.OutOfRange:
		return true
	}
	return false
}

// A closed connection carries no reason. [Client.Probe] tells these two causes apart.
var (
	errClosed = errors.New("it closes the connection; is it a proxy, or a published port, with no member behind it? " +
		"Or do you use TLS, while the member does not? In a container, a member needs --listen-client 0.0.0.0:2379")
	errClosedByTLS = errors.New("it uses TLS, and needs a client certificate or refuses this one; " +
		"pass --tls-dir, or --cacert, --cert and --key")
)

var errSilent = errors.New("it does not answer; is its machine up, does a firewall let this through, " +
	"and is the member stopped, overloaded, or still waiting for its peers?")

// connectionAdvice says what to do about a failed connection. gRPC reports the cause only as text.
var connectionAdvice = []struct {
	causes []string
	advice error
}{
	{[]string{"no such host"}, errors.New("no such host; check --endpoints")},
	{[]string{"unknown authority"}, errors.New("its certificate is not trusted; pass the CA that signed it with --cacert, " +
		"and check that this is the client port (2379 by default), because the peer port has another CA")},
	{[]string{"certificate is valid for", "is not valid for any names", "doesn't contain any IP SANs"},
		errors.New("its certificate is for another name; use the name in the certificate, or create one for this name")},
	{[]string{"does not look like a TLS handshake"},
		errors.New("it does not use TLS; write http://, and leave out --tls-dir, --cacert, --cert and --key, " +
			"unless this is not the client port (2379 by default)")},
	{[]string{"frame too large", "bogus greeting", "content-type"},
		errors.New("it answers, but is not a member's client port (2379 by default); " +
			"is it the port for peers (2380), metrics (2381) or HTTP (2382), or another service?")},
	{[]string{"remote error: tls:"}, errClosedByTLS},
	{[]string{"EOF", "connection reset", "broken pipe", "use of closed network connection"}, errClosed},
}

// explainEndpoint explains why a status request to one endpoint failed.
func explainEndpoint(err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoLeader):
		return errors.New("it is running, but has no majority; start the other members, or check the network between them")
	case isConnectionRefused(err):
		return fmt.Errorf("%w: no member is listening there; start it, or check --endpoints", syscall.ECONNREFUSED)
	case errors.Is(err, context.DeadlineExceeded):
		return errSilent
	}

	for _, a := range connectionAdvice {
		if slices.ContainsFunc(a.causes, func(cause string) bool { return strings.Contains(err.Error(), cause) }) {
			return a.advice
		}
	}
	return err
}

// explainProxied is [explainEndpoint] for an endpoint that is reached through a proxy. Only the proxy is looked up and
// dialed, so a failure to do so says nothing about the member.
func explainProxied(err error) error {
	text := status.Convert(err).Message()
	if _, reason, found := strings.Cut(text, "Error while dialing: "); found {
		return fmt.Errorf("no connection (%s)", strings.TrimSuffix(reason, `"`))
	}
	if strings.Contains(text, "resolver") || strings.Contains(text, "lookup ") {
		return errors.New("the proxy's name cannot be looked up")
	}
	return explainEndpoint(err)
}

// isConnectionRefused looks for the system's own words for a refused connection, because gRPC keeps only the text of that error.
func isConnectionRefused(err error) bool {
	refused := syscall.ECONNREFUSED
	if runtime.GOOS == "windows" {
		refused = 10061 // WSAECONNREFUSED, which package syscall does not define
	}
	return strings.Contains(err.Error(), refused.Error())
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
