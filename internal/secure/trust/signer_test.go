package trust

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
)

func newSigner(t *testing.T) *Signer {
	t.Helper()
	dir := t.TempDir()
	_, err := certs.Create(certs.Config{Dir: dir, JWT: true})
	require.NoError(t, err)
	signer, err := AuthTokens{KeyFile: filepath.Join(dir, "jwt.key"), TTL: time.Minute}.Signer()
	require.NoError(t, err)
	return signer
}

func TestSignerRefusesForgedAndExpiredTokens(t *testing.T) {
	signer, other := newSigner(t), newSigner(t)
	synctest.Test(t, func(t *testing.T) {
		sign := func(token string, err error) string {
			require.NoError(t, err)
			return token
		}
		wantRefused := func(what, token string) {
			for attempt := range 2 { // The second attempt would find a token that was remembered by mistake.
				if _, ok := signer.Verify(token); ok {
					t.Errorf("a token %s is accepted at attempt %d, want it refused", what, attempt+1)
				}
			}
		}

		used, unused := sign(signer.Sign(Login{User: "ann"})), sign(signer.Sign(Login{User: "bob"}))
		login, ok := signer.Verify(used)
		if !ok || login.User != "ann" {
			t.Fatalf("got %+v and %v for a new token, want ann's login", login, ok)
		}

		wantRefused("of another key", sign(other.Sign(login)))
		unsigned := jwt.NewWithClaims(jwt.SigningMethodNone, login)
		wantRefused("without a signature", sign(unsigned.SignedString(jwt.UnsafeAllowNoneSignatureType)))
		wantRefused("without an end", sign(jwt.NewWithClaims(signer.method, Login{User: "ann"}).SignedString(signer.key)))

		time.Sleep(time.Minute)
		wantRefused("that has expired", unused)
		wantRefused("that has expired since it was verified", used)
	})
}
