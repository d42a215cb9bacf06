package httpapi

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
)

// One copy of a write may be refused while another is applied. The caller must not be told
// that nothing has changed.
func TestUnknownOutcomeIsNoRefusal(t *testing.T) {
	api := &API{logins: newLogins(nil)}
	ctx := context.WithValue(t.Context(), callerKey{}, caller{password: true})
	for refusal, want := range map[error]int{
		rpctypes.ErrPermissionDenied: http.StatusInternalServerError,
		rpctypes.ErrInvalidAuthToken: http.StatusInternalServerError,
		rpctypes.ErrNoSpace:          http.StatusInsufficientStorage, // its text says that the write may have been applied
	} {
		if got := api.answer(ctx, errors.Join(fencing.ErrUncertain, refusal)); got.Status != want {
			t.Errorf("an unknown outcome with %q: status %d, want %d", refusal, got.Status, want)
		}
	}
}
