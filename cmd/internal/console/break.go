package console

import (
	"context"
	"errors"
	"net/http"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

var errMayNotBreak = errors.New("the viewer may not break this lock")

func (c *Console) mayBreak(r *http.Request) bool { return c.config.Break || auth.LoggedIn(r.Context()) }

// breakClaim deletes a claim and redirects to the lock's page.
func (c *Console) breakClaim(w http.ResponseWriter, r *http.Request) {
	if !c.mayBreak(r) {
		if err := inspect.CheckRead(r.Context(), c.core, ""); auth.NeedsLogin(err) { // a browser may send its login only when asked
			writeError(w, err)
			return
		}
		http.Error(w, "Log in to break a lock, or start the member with --console-break.", http.StatusForbidden)
		return
	}

	token, err := fencing.ParseToken(r.PostFormValue("token"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	l := lock{Lock: diagnose.Lock{Name: r.PostFormValue("name"), Semaphore: r.PostFormValue("kind") == kindSemaphore}}
	req := breaks.Request{Name: l.Name, Semaphore: l.Semaphore, Token: token, Reason: r.PostFormValue("reason"), By: r.RemoteAddr}
	switch err := breaks.Break(r.Context(), c.core, req); {
	case err == nil, errors.Is(err, client.ErrNotHeld): // the claim has already ended, and the page shows how
		http.Redirect(w, r, l.Link(), http.StatusSeeOther)
	case errors.Is(err, fencing.ErrMalformed), errors.Is(err, fencing.ErrInvalidName):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		writeError(w, errMayNotBreak)
	default:
		writeError(w, err)
	}
}

// readOnly reports whether the cluster denies the viewer write access to a lock or semaphore.
//
// It sends a transaction that is invalid, because it puts a key twice. The member rejects it without writing to the
// Raft log, but checks permissions first, so the error shows whether the viewer may write.
func (c *Console) readOnly(ctx context.Context, name string, semaphore bool) bool {
	if !auth.LoggedIn(ctx) {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	put := clientv3.OpPut(c.space.Break(name, semaphore, 1), "")
	_, err := c.core.Conn.Etcd.Txn(c.core.Conn.Outgoing(ctx)).Else(put, put).Commit()
	return errors.Is(err, rpctypes.ErrPermissionDenied)
}
