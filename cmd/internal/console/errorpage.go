package console

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/admin"
)

// errorPage is the data for a page that says why the viewer's page cannot be shown.
type errorPage struct{ Headline, Subline string }

// errNewTokenRefused is not a reason to ask for a login: the password is right, and a 401 would make the browser forget it.
var errNewTokenRefused = errors.New("a member has refused your login, although it was just renewed; it may have expired again")

// loginError is the failure of a login, with or without a verdict on the password.
type loginError struct{ error }

func (e loginError) Unwrap() error { return e.error }

// serveLoginError responds to a viewer whose login has failed.
func (c *Console) serveLoginError(w http.ResponseWriter, r *http.Request, err error) {
	if r.Method == http.MethodPost {
		if form, invalid := parseBreakForm(r); invalid == nil {
			form.redirectFailed(w, r, err)
			return
		}
	}

	f := c.errorFrame(r.Context(), loginError{err})
	if isStream(r) {
		newEventStream(w).sendError(f)
		return
	}
	writeErrorFrame(w, f)
}

// errorFrame returns the page for an error. If a login has got no verdict, it asks the members why.
func (c *Console) errorFrame(ctx context.Context, err error) frame {
	if !errors.As(err, new(loginError)) || auth.Refused(err) {
		return explain(err)
	}

	// A member looks for a leader before it asks for a login.
	hasLeader := func(s admin.State) bool { return s.Err == nil || auth.Refused(s.Err) }
	page := errorPage{"You could not be logged in.", sentence(err)}
	switch states := c.probe(ctx); {
	case slices.ContainsFunc(states, hasLeader):
		if errors.Is(err, context.DeadlineExceeded) {
			page.Subline = "The login timed out, although a member has a leader."
		}
	case slices.ContainsFunc(states, admin.State.Answered):
		page = errorPage{"You cannot log in without a quorum.", "At least one member is responding, but it has no leader."}
	default:
		page = errorPage{"You cannot log in, because no member is responding.", "They may be down, or out of this console’s reach."}
	}
	return newErrorFrame(http.StatusServiceUnavailable, page)
}

// explain returns the page for an error whose cause is known.
func explain(err error) frame {
	status := http.StatusServiceUnavailable
	page := errorPage{"This page cannot be shown.", sentence(err)}
	switch {
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		status = http.StatusForbidden
		page = errorPage{"Your roles do not give you access to this page.", "Ask an administrator for access."}
	case errors.Is(err, errTokenIgnored): // although the viewer has just logged in again
		page = errorPage{"A member is running, but does not report its state.", "It may be overloaded."}
	case errors.Is(err, rpctypes.ErrAuthFailed):
		status = http.StatusUnauthorized
		page = errorPage{"Your password or token is wrong, or no longer valid.", "Reload this page to log in again."}
	case auth.NeedsLogin(err):
		status = http.StatusUnauthorized
		page = errorPage{"This cluster requires you to log in.", "Reload this page to do so."}
	case errors.Is(err, errNoLock):
		status, page = http.StatusNotFound, errorPage{Headline: "Choose a lock from the list."}
	case errors.Is(err, fencing.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		page = errorPage{"The cluster did not respond.", "It may have lost its quorum or be unreachable from here."}
	}

	f := newErrorFrame(status, page)
	f.WrongPassword = errors.Is(err, rpctypes.ErrAuthFailed)
	return f
}

// sentence returns the text of an error as a sentence.
func sentence(err error) string { return capitalize(strings.TrimRight(err.Error(), ".?")) + "." }

func newErrorFrame(status int, page errorPage) frame {
	return frame{Template: "error", ErrorStatus: status, Title: http.StatusText(status), At: time.Now(), Page: page}
}

// writeError responds with a page that explains an error.
func writeError(w http.ResponseWriter, err error) { writeErrorFrame(w, explain(err)) }

// writeErrorFrame responds with an error page.
func writeErrorFrame(w http.ResponseWriter, f frame) {
	if f.ErrorStatus == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Basic realm="fencelock"`)
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(f.ErrorStatus)
	_ = templates().ExecuteTemplate(w, "page", f)
}
