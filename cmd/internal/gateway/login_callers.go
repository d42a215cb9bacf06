package gateway

import (
	"context"
	"errors"
	"net/http"
	"path"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// caller is the sender of a request.
type caller struct {
	user, token string
	password    bool   // whether the caller sent a password; token is empty if the cluster had no users at the time
	onBehalf    string // the login of a caller with a certificate; see [Config.OnBehalf]
	address     string
	required    bool // whether the caller is served only because it has logged in
}

type callerKey struct{}

func callerOf(ctx context.Context) caller {
	who, _ := ctx.Value(callerKey{}).(caller)
	return who
}

// authenticate makes all requests to etcd on behalf of the caller. A request without
// credentials continues without a user, and etcd refuses it if the cluster has users.
func (a *API) authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who := caller{address: r.RemoteAddr}
		if user, password, ok := credentialsOf(r); ok && !isAsset(r) {
			if a.cleartext != nil {
				detail := "this gateway does not pass logins on, until its --endpoints are changed: " + a.cleartext.Error()
				newProblem(http.StatusForbidden, "unencrypted", detail).respond(w, r)
				return
			}

			logIn, timeout := a.logins.usableToken, loginTimeout
			switch {
			case isPage(r) && r.Method == http.MethodGet:
				logIn = a.logins.viewerToken
			case isPage(r):
				logIn = a.logins.token
			case isSessionRenewal(r):
				timeout = remote.RenewalTimeout
				r = r.WithContext(withLeaseToRenew(r.Context(), remote.SessionRef{ID: path.Base(r.URL.Path)}.Lease()))
			}

			ctx, cancel := context.WithTimeout(r.Context(), timeout)
			token, err := logIn(ctx, r.RemoteAddr, user, password)
			cancel()
			if err != nil {
				a.refuseLogin(w, r, err)
				return
			}

			who = caller{user: user, token: token, password: true, address: r.RemoteAddr}
			if user == "" { // only the members know which user a platform's JWT stands for
				who.user = conn.TokenUser(token)
			}
			if token != "" {
				who.required = a.requireLogin // the token may be from before authentication was turned off
				ctx, stop := a.logins.keepLoggedIn(r.Context(), who, user, password)
				defer stop()
				if isPage(r) && conn.IsLoginByJWT(token) { // without a quorum, an open page would outlast the JWT
					ctx, stop = context.WithTimeout(ctx, conn.TokenLifetime(password))
					defer stop()
				}
				next.ServeHTTP(w, r.WithContext(ctx))
				return
			}
		}

		if a.requireLogin && !isPublic(r) {
			a.refuseWithoutLogin(w, r)
			return
		}

		ctx := r.Context()
		if who.user == "" && a.onBehalf != nil && r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
			owner := r.TLS.VerifiedChains[0][0]
			who.user = owner.Subject.CommonName
			certified, _ := outgoing.CallerOf(a.onBehalf(ctx, owner))
			who.onBehalf = certified.OnBehalf
		}
		next.ServeHTTP(w, r.WithContext(withCaller(ctx, who)))
	})
}

// credentialsOf returns the name and password of a request. A bearer's JWT is a password without a name.
func credentialsOf(r *http.Request) (user, password string, ok bool) {
	if !isBearer(r) {
		return r.BasicAuth()
	}
	_, jwt, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return "", strings.TrimSpace(jwt), true
}

func isBearer(r *http.Request) bool {
	scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return strings.EqualFold(scheme, "Bearer")
}

// refuseLogin responds to a request whose login has failed. A request for the console gets an error page.
func (a *API) refuseLogin(w http.ResponseWriter, r *http.Request, err error) {
	switch {
	case withoutPassword(err):
		err = rpctypes.ErrAuthFailed
	case strings.HasPrefix(status.Convert(err).Message(), keys.JWTUnverified):
		err = unavailable(status.Convert(err).Message() + ". " + retryAdvice)
	case errors.Is(err, context.DeadlineExceeded) && isBearer(r):
		err = unavailable("the login timed out: the cluster has no quorum, or the member cannot fetch the key of this JWT. " + retryAdvice)
	case errors.Is(err, context.DeadlineExceeded):
		err = unavailable("the login timed out: the cluster has no quorum, or many other logins are waiting. " + retryAdvice)
	}

	if a.console != nil && isPage(r) {
		a.console.ServeLoginError(w, r, err)
		return
	}
	problemOf(err).write(w)
}

// refuseWithoutLogin responds to a request that has no credentials, or whose credentials a cluster without users has ignored.
func (a *API) refuseWithoutLogin(w http.ResponseWriter, r *http.Request) {
	user, password, ignored := credentialsOf(r)
	if ignored {
		a.logins.expire(user, password) // so that the password works as soon as authentication is on
	}

	if ignored || a.logins.authDisabled(r.Context()) {
		loginImpossible().respond(w, r)
		return
	}
	a.refuseLogin(w, r, rpctypes.ErrUserEmpty)
}

// loginImpossible is the answer of a gateway that requires a login while authentication is off.
func loginImpossible() *problem {
	return newProblem(http.StatusForbidden, "denied", "this gateway serves only callers who log in, but authentication is off: "+
		`add users and run "fencelock auth enable", or start the gateway with --insecure`)
}

// withCaller returns a context whose requests to etcd are made as the caller.
func withCaller(ctx context.Context, who caller) context.Context {
	ctx = outgoing.WithCaller(ctx, outgoing.Caller{Token: who.token, OnBehalf: who.onBehalf, LoginRequired: who.required})
	return context.WithValue(ctx, callerKey{}, who)
}
