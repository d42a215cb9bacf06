package console

import (
	"net/http/httptest"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func TestLoginAdvice(t *testing.T) {
	for err, want := range map[error]bool{rpctypes.ErrUserEmpty: true, errNoLock: false} {
		page := httptest.NewRecorder()
		new(Console).refuse(page, err)
		if got := strings.Contains(page.Body.String(), "only have certificates"); got != want {
			t.Errorf("%v: advice about certificates: got %v, want %v", err, got, want)
		}
	}
}

func TestCertificateOfMember(t *testing.T) {
	for up, want := range map[bool]string{true: "none", false: "unknown"} {
		if got := (member{Up: up}).Certificate(); got != want {
			t.Errorf("up %v: got %q, want %q", up, got, want)
		}
	}
}
