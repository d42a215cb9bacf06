package console

import (
	"errors"
	"net/http"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
	"github.com/fencelock/fencelock/fencing"
)

func (c *Console) mayBreak(r *http.Request) bool { return c.config.Break || auth.LoggedIn(r.Context()) }

// breakClaim deletes a claim and redirects to the lock's page.
func (c *Console) breakClaim(w http.ResponseWriter, r *http.Request) {
	if !c.mayBreak(r) {
		http.Error(w, "Log in to break a lock, or start the member with --console-break.", http.StatusForbidden)
		return
	}
	token, err := fencing.ParseToken(r.PostFormValue("token"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	l := lock{Lock: diagnose.Lock{Name: r.PostFormValue("name"), Semaphore: r.PostFormValue("kind") == kindSemaphore}}
	if l.Semaphore {
		err = c.client.BreakPermit(r.Context(), l.Name, token, "")
	} else {
		err = c.client.Break(r.Context(), l.Name, token, "")
	}
	if err != nil && !errors.Is(err, client.ErrNotHeld) { // ErrNotHeld: the claim has already ended
		writeError(w, err)
		return
	}
	http.Redirect(w, r, l.Link(), http.StatusSeeOther)
}
