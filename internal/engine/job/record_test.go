package job

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/fencing"
)

// heldLock is a lock that never ends.
type heldLock struct{ Lock }

func (heldLock) Context() context.Context { return context.Background() }
func (heldLock) Err() error               { return nil }

func TestRefusalDoesNotHideAnUncertainRecord(t *testing.T) {
	for first, uncertain := range map[error]bool{fencing.ErrUncertain: true, fencing.ErrUnavailable: false} {
		answers := []error{first, fencing.ErrUnavailable, rpctypes.ErrPermissionDenied}
		_, err := Recorder{Lock: heldLock{}}.record(t.Context(), false, func() (Run, error) {
			next := answers[0]
			answers = answers[1:]
			return Run{}, next
		})

		if !errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, fencing.ErrUncertain) != uncertain {
			t.Errorf("after %q: got %q, want the refusal, and uncertain to be %t", first, err, uncertain)
		}
	}
}
