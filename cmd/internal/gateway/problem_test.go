package gateway

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/internal/test/require"
)

// One attempt of a write may be refused while its duplicate is applied. The caller must not be told
// that nothing has changed.
func TestUnknownOutcomeIsNoRefusal(t *testing.T) {
	api := &API{logins: newLogins(nil)}
	ctx := context.WithValue(t.Context(), callerKey{}, caller{password: true})
	for _, refusal := range []error{
		rpctypes.ErrPermissionDenied, rpctypes.ErrInvalidAuthToken, rpctypes.ErrUserEmpty, rpctypes.ErrAuthFailed,
		rpctypes.ErrNoSpace, rpctypes.ErrRequestTooLarge, rpctypes.ErrTooManyRequests,
		fencing.ErrStale, fencing.ErrNotHeld, fencing.ErrUnavailable, &fencing.BrokenError{}, kv.ErrConflict,
		client.ErrLost, client.ErrClosed, client.ErrTwoClusters, &client.LockedError{}, context.Canceled, context.DeadlineExceeded,
	} {
		status, kind := http.StatusInternalServerError, "#outcome-unknown"
		if errors.Is(refusal, rpctypes.ErrNoSpace) {
			status, kind = http.StatusInsufficientStorage, "#full"
		}

		got := api.problemFor(ctx, errors.Join(refusal, fencing.ErrUncertain))
		if got.Status != status || !strings.HasSuffix(got.Type, kind) {
			t.Errorf("an unknown outcome with %q: got %d %s, want %d %s", refusal, got.Status, got.Type, status, kind)
		}
		if !strings.Contains(got.Detail, "may have been applied") || got.Break != nil {
			t.Errorf("an unknown outcome with %q: got %q and the break %v, want only that it may be applied", refusal, got.Detail, got.Break)
		}
	}
}

// Only a timeout or the lack of a leader is reported as a missing majority.
func TestErrorsKeepTheirCause(t *testing.T) {
	for _, c := range []struct {
		err    error
		status int
		detail string
	}{
		{context.DeadlineExceeded, http.StatusServiceUnavailable, "no majority"},
		{rpctypes.ErrNoLeader, http.StatusServiceUnavailable, "no majority"},
		{rpctypes.ErrTooManyRequests, http.StatusServiceUnavailable, "behind"},
		{context.Canceled, http.StatusServiceUnavailable, "shutting down"},
		{rpctypes.ErrRequestTooLarge, http.StatusRequestEntityTooLarge, "too large"},
		{rpctypes.ErrCorrupt, http.StatusInternalServerError, "corrupt cluster"},
		{errors.New("something new"), http.StatusInternalServerError, "something new"},
		{status.Error(codes.Unknown, "something new"), http.StatusInternalServerError, "something new"},
	} {
		got := problemOf(c.err)
		if got.Status != c.status || !strings.Contains(got.Detail, c.detail) {
			t.Errorf("%v: got %d %q, want %d with %q", c.err, got.Status, got.Detail, c.status, c.detail)
		}
	}
}

// The type of a problem is a link, which the check of links in test/rules cannot see.
func TestProblemTypesAreDocumented(t *testing.T) {
	page := require.File(t, "../../../docs/guides/http.md")
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)

	call := regexp.MustCompile(`newProblem\(http\.\w+, "([^"]+)"`)
	found := 0
	for _, file := range files {
		for _, match := range call.FindAllStringSubmatch(require.File(t, file), -1) {
			found++
			name := match[1]
			if !strings.Contains(page, `<a id="`+name+`">`) && !strings.Contains(strings.ToLower(page), "\n## "+name+"\n") {
				t.Errorf("%s: docs/guides/http.md has no anchor for the problem %q", file, name)
			}
		}
	}

	if found == 0 {
		t.Error("got no calls of newProblem, want some: does this test still read the source right?")
	}
}
