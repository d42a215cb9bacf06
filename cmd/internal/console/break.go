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
	"github.com/fencelock/fencelock/internal/engine/breaks"
	"github.com/fencelock/fencelock/internal/engine/inspect"
)

var errBreaksDisabled = errors.New("this console allows no breaks without a login")

const breaksDisabled = "Log in to break a lock, or start the member with --console-break."

func (c *Console) mayBreak(r *http.Request) bool { return c.config.Break || auth.LoggedIn(r.Context()) }

// breakClaim deletes a claim and redirects to the lock's page. If that fails, it redirects to the form, which says why.
func (c *Console) breakClaim(w http.ResponseWriter, r *http.Request) {
	form, err := parseBreakForm(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	if err := c.submitBreak(r, form); err != nil {
		form.redirectFailed(w, r, err)
		return
	}
	http.Redirect(w, r, form.Lock.Link(), http.StatusSeeOther)
}

func (c *Console) submitBreak(r *http.Request, form breakForm) error {
	ctx := r.Context()
	if !c.mayBreak(r) {
		if err := inspect.CheckRead(ctx, c.core, ""); auth.NeedsLogin(err) { // a browser may send its login only when asked
			return err
		}
		return errBreaksDisabled
	}
	if err := diagnose.CheckReason(form.Reason); err != nil {
		return err
	}

	l := form.Lock
	req := breaks.Request{Name: l.Name, Semaphore: l.Semaphore, Token: form.Token, Reason: form.Reason, By: r.RemoteAddr}
	err := breaks.Break(ctx, c.core, req)
	if err == nil || errors.Is(err, client.ErrNotHeld) || errors.Is(err, client.ErrUncertain) {
		c.expireCaches(ctx, l.Name)
	}
	return err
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
