package console

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// failedBreakPath is the page that follows a break that did not succeed. It must work when nothing else does, so it shows
// only what its address says. Like the style sheet, it has an extension, and so the gateway serves it without a login.
const failedBreakPath = Path + "/break.html"

// keyCookie holds the browser's key for signing that address. It grants no access.
const keyCookie = "fencelock-break"

// signatureParameter ends the address, and signs all that comes before it.
const signatureParameter = "&signature="

// These limits keep that address within the gateway's limit on headers. A valid reason is much shorter.
const (
	maxKeptReasonBytes = 2048
	maxKeptOwnerBytes  = 200
)

// breakFailure says why a break did not succeed.
type breakFailure string

const (
	failedReason      breakFailure = "reason"
	failedLogin       breakFailure = "login"
	failedDisabled    breakFailure = "disabled"
	failedDenied      breakFailure = "denied"
	failedFull        breakFailure = "full"
	failedUnavailable breakFailure = "unavailable"
	failedUncertain   breakFailure = "uncertain"
	failedBroken      breakFailure = "broken" // an earlier break has removed the claim
	failedEnded       breakFailure = "ended"
)

func failureOf(err error) breakFailure {
	_, broken := errors.AsType[*fencing.BrokenError](err)
	switch {
	case errors.Is(err, client.ErrUncertain): // it may also wrap the refusal of a duplicate
		return failedUncertain
	case broken:
		return failedBroken
	case errors.Is(err, client.ErrNotHeld):
		return failedEnded
	case errors.Is(err, fencing.ErrMalformed):
		return failedReason
	case errors.Is(err, errBreaksDisabled):
		return failedDisabled
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		return failedDenied
	case auth.NeedsLogin(err):
		return failedLogin
	case errors.Is(err, rpctypes.ErrNoSpace):
		return failedFull
	}
	return failedUnavailable
}

// breakForm holds the fields of the form that confirms a break, and is the data for the page that shows it again.
type breakForm struct {
	Lock   lock
	Token  fencing.Token
	Owner  string // only for display
	Reason string

	Failure   breakFailure
	Uncertain bool // this or an earlier submission may have taken effect
}

// parseBreakForm reads the form from a request's body or address. It fails only if the hidden fields are not valid.
func parseBreakForm(r *http.Request) (breakForm, error) {
	form := breakForm{
		Lock:      lock{Lock: diagnose.Lock{Name: r.FormValue("name"), Semaphore: r.FormValue("kind") == kindSemaphore}},
		Owner:     cut([]byte(r.FormValue("owner")), maxKeptOwnerBytes),
		Reason:    r.FormValue("reason"),
		Failure:   breakFailure(r.FormValue("failure")),
		Uncertain: r.FormValue("uncertain") != "",
	}
	form.Lock.explicit = r.FormValue("kind") == kindLock

	var err error
	if form.Token, err = fencing.ParseToken(r.FormValue("token")); err != nil {
		return breakForm{}, err
	}
	return form, fencing.CheckName(form.Lock.Name)
}

// redirectFailed sends the viewer to the page that shows the form again, so that a reload submits nothing.
func (f breakForm) redirectFailed(w http.ResponseWriter, r *http.Request, err error) {
	failure := failureOf(err)
	query := url.Values{
		"name":    {f.Lock.Name},
		"kind":    {f.Lock.KindParameter()},
		"token":   {f.Token.String()},
		"owner":   {f.Owner},
		"reason":  {cut([]byte(f.Reason), maxKeptReasonBytes)},
		"failure": {string(failure)},
	}
	if f.Uncertain || failure == failedUncertain {
		query.Set("uncertain", "1")
	}
	address := failedBreakPath + "?" + signed(query.Encode(), browserKey(w, r))

	// A refusal keeps its status, because a 401 makes the browser ask for a login and repeat the request.
	// The browser follows the Refresh header only if it displays the response.
	switch failure {
	case failedLogin:
		w.Header().Set("Refresh", "0; url="+address)
		writeError(w, err)
	case failedDisabled:
		w.Header().Set("Refresh", "0; url="+address)
		http.Error(w, breaksDisabled, http.StatusForbidden)
	default:
		http.Redirect(w, r, address, http.StatusSeeOther)
	}
}

// browserKey returns the key in the browser's cookie, after creating one if there is none.
func browserKey(w http.ResponseWriter, r *http.Request) string {
	key := rand.Text()
	if cookie, err := r.Cookie(keyCookie); err == nil {
		key = cookie.Value
	}
	http.SetCookie(w, &http.Cookie{Name: keyCookie, Value: key, Path: Path, HttpOnly: true, SameSite: http.SameSiteLaxMode})
	return key
}

// signed returns a query with its signature.
func signed(query, key string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(query))
	return query + signatureParameter + hex.EncodeToString(mac.Sum(nil))
}

// isSigned reports whether a console has sent this browser to the request's address.
func isSigned(r *http.Request) bool {
	cookie, err := r.Cookie(keyCookie)
	query, _, _ := strings.Cut(r.URL.RawQuery, signatureParameter)
	return err == nil && hmac.Equal([]byte(r.URL.RawQuery), []byte(signed(query, cookie.Value)))
}

// serveFailedBreak serves the page at failedBreakPath.
func serveFailedBreak(w http.ResponseWriter, r *http.Request) {
	form, err := parseBreakForm(r)
	if err != nil || !isSigned(r) {
		f := newErrorFrame(http.StatusNotFound, errorPage{
			"The outcome of this break is not known here.",
			"Only the browser that submitted it can show it, and that needs a cookie. Open the lock to see who holds it now.",
		})
		f.At = time.Time{} // this address has no stream
		writeErrorFrame(w, f)
		return
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_ = templates().ExecuteTemplate(w, "failed break", frame{Template: "error", Title: form.Headline(), Page: form})
}

// Object returns what is taken from the holder.
func (f breakForm) Object() string {
	if f.Lock.Semaphore {
		return "a permit of " + f.Lock.VisibleName()
	}
	return f.Lock.VisibleName()
}

// Button returns the text of the button that submits the form.
func (f breakForm) Button() string {
	if f.Lock.Semaphore {
		return "Take the permit"
	}
	return "Break the lock"
}

// Gone reports whether the claim no longer exists, so that there is nothing left to break.
func (f breakForm) Gone() bool { return f.Failure == failedBroken || f.Failure == failedEnded }

// Headline says whether the claim was broken.
func (f breakForm) Headline() string {
	subject := f.Lock.VisibleName()
	if f.Lock.Semaphore {
		subject = "The permit of " + subject
	}

	switch {
	case f.Failure == failedBroken:
		return subject + " had already been broken."
	case f.Uncertain:
		return "It is not known whether " + f.Object() + " was broken."
	}
	return subject + " was not broken."
}

// Cause says why the last submission failed, and what to do.
func (f breakForm) Cause() string {
	switch f.Failure {
	case failedReason:
		if len(f.Reason) > maxKeptReasonBytes-utf8.UTFMax {
			return fmt.Sprintf("The reason is too long, and may have been cut here; at most %d bytes are allowed.", keys.MaxBreakReason)
		}
		if err := diagnose.CheckReason(f.Reason); err != nil {
			return capitalize(strings.TrimPrefix(err.Error(), fencing.ErrMalformed.Error()+": ")) + "."
		}
	case failedLogin:
		return "You were not logged in. Submit the form again to log in."
	case failedDisabled:
		return breaksDisabled
	case failedDenied:
		return "Your roles do not allow you to break this lock."
	case failedFull:
		return "While the store is full, you can remove a holder but not a waiter. See the Cluster page to free space."
	case failedUnavailable:
		return "The cluster did not respond. It may have lost its quorum or be unreachable from here. Try again when it is back."
	case failedUncertain:
		return "The cluster did not confirm the break, which may have taken effect or may still do so. " +
			"It is safe to try again, because the form can remove only this one claim."
	case failedBroken:
		return "An earlier break removed this claim, so this request changed nothing."
	case failedEnded:
		return "The claim had already ended, so this request changed nothing."
	}
	return ""
}
