package issuers

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// An issuer's documents may be static files that someone has uploaded.
func TestKeysSavedByWindows(t *testing.T) {
	t.Parallel()
	for encoding, token := range windows.Encodings("own\n") {
		platform, settings := startIssuer(t)
		settings.JWTFile = filepath.Join(t.TempDir(), "token")
		require.NoError(t, issuer.WriteFile(settings.JWTFile, token))
		require.NoError(t, issuer.WriteFile(settings.CAFile, windows.Encodings(require.File(t, settings.CAFile))[encoding]))
		platform.Override(func(w http.ResponseWriter, r *http.Request) {
			if got := r.Header.Get("Authorization"); got != "Bearer own" {
				t.Errorf("%s: got the authorization %q, want Bearer own", encoding, got)
			}
			plain := httptest.NewRecorder()
			platform.ServeHTTP(plain, r)
			_, _ = io.WriteString(w, windows.Encodings(plain.Body.String())[encoding])
		})

		v, _ := startVerifier(t, t.TempDir(), settings)
		wantVerdict(t, v, encoding, platform.JWT(subject, time.Hour), "k8s/billing/api")
	}
}
