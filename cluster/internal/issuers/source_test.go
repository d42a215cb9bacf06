package issuers

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

// In these tests, the verifiers run in virtual time, which stands still while they wait for the issuer's real server.

// advance lets time pass, and waits until the keys that were fetched meanwhile have been stored.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func wantAccepted(t *testing.T, v *Verifier, what, text string, want bool) {
	t.Helper()
	if _, refusal := v.Verify(t.Context(), text); (refusal == nil) != want {
		t.Errorf("%s: got the refusal %+v, want accepted: %t", what, refusal, want)
	}
}

// An issuer changes its keys, and no login prompts a fetch. Then the member restarts while the issuer is down.
func TestRestartInAnOutageFindsTheLatestKeys(t *testing.T) {
	platform, settings := startIssuer(t)
	dir := t.TempDir() // every step but the first begins with stored keys

	for _, step := range []struct {
		what     string
		changes  []func()
		oldWorks bool
	}{
		{"a key is added", []func(){platform.Rotate}, true},
		{"a key is added, and the old one withdrawn later", []func(){platform.Rotate, platform.Withdraw}, false},
		{"a key is replaced under its ID", []func(){platform.Replace}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			platform.Override(nil)
			_, stop := startVerifier(t, dir, settings)
			synctest.Wait()

			old := platform.JWT(subject, time.Hour)
			for _, change := range step.changes {
				change()
				advance(refreshInterval)
			}

			platform.Override(http.NotFound)
			for range 2 { // a run without any successful fetch must leave the keys for the next one
				stop()
				var v *Verifier
				v, stop = startVerifier(t, dir, settings)
				wantAccepted(t, v, step.what+": the new key", platform.JWT(subject, time.Hour), true)
				wantAccepted(t, v, step.what+": the old key", old, step.oldWorks)
				advance(retryInterval)
			}
		})
	}
}

// An issuer withdraws its last key for signatures. Neither an outage nor a restart brings that back, but the issuer can.
func TestIssuerWithdrawsAllKeys(t *testing.T) {
	platform, settings := startIssuer(t)
	for name, set := range map[string]string{
		"empty":        `{"keys": []}`,
		"encryption":   `{"keys": [{"kty": "OKP", "use": "enc", "crv": "X25519", "x": "AQAB"}]}`,
		"unknown type": `{"keys": [{"kty": "AKP", "pub": "AQAB"}]}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			platform.Override(nil)
			dir, old := t.TempDir(), platform.JWT(subject, time.Hour)
			v, stop := startVerifier(t, dir, settings)
			wantAccepted(t, v, name+": before", old, true)

			overrideKeys(platform, answer(set))
			advance(refreshInterval)
			wantVerdict(t, v, name+": withdrawn", old, "does not publish its key")

			stop()
			platform.Override(http.NotFound)
			v, _ = startVerifier(t, dir, settings)
			wantAccepted(t, v, name+": after a restart in an outage", old, false)

			platform.Override(nil)
			wantAccepted(t, v, name+": published again", old, true)
		})
	}
}

// One damaged entry in the issuer's list must not keep a withdrawn key valid.
func TestDamagedKeyBesideAUsableOne(t *testing.T) {
	platform, settings := startIssuer(t)
	synctest.Test(t, func(t *testing.T) {
		old := platform.JWT(subject, time.Hour)
		v, _ := startVerifier(t, t.TempDir(), settings)
		wantAccepted(t, v, "before", old, true)

		usable := `{"kty": "OKP", "crv": "Ed25519", "x": "` + strings.Repeat("A", 43) + `"}`
		overrideKeys(platform, answer(`{"keys": [{"kty": "RSA"}, `+usable+`]}`))
		advance(refreshInterval)
		wantVerdict(t, v, "withdrawn", old, "does not publish its key")
	})
}

// A key is withdrawn while the member is down, and the issuer comes back later than the member.
func TestStoredKeysAreReplacedAfterAnOutage(t *testing.T) {
	platform, settings := startIssuer(t)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		_, stop := startVerifier(t, dir, settings)
		synctest.Wait()
		stop()

		old := platform.JWT(subject, time.Hour)
		platform.Replace()
		platform.Override(http.NotFound)
		v, stop := startVerifier(t, dir, settings)
		advance(2 * retryInterval)

		platform.Override(nil)
		advance(retryInterval)
		wantAccepted(t, v, "the withdrawn key after the outage", old, false)
		stop()

		platform.Override(http.NotFound)
		v, _ = startVerifier(t, dir, settings)
		wantAccepted(t, v, "the withdrawn key after another restart", old, false)
	})
}

// The first attempt to store the keys fails. The next fetch stores them although they are unchanged, separately for each issuer.
func TestKeysAreStoredAfterAFailedWrite(t *testing.T) {
	platform, settings := startIssuer(t)
	other, otherSettings := startIssuer(t)
	otherSettings.Prefix = "ci/"

	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "missing")
		_, stop := startVerifier(t, dir, settings, otherSettings)
		synctest.Wait()
		require.NoError(t, os.Mkdir(dir, 0o700))
		advance(refreshInterval)
		stop()

		platform.Override(http.NotFound)
		other.Override(http.NotFound)
		v, _ := startVerifier(t, dir, otherSettings, settings)
		wantAccepted(t, v, "the first issuer", platform.JWT(subject, time.Hour), true)
		wantAccepted(t, v, "the second issuer", other.JWT(subject, time.Hour), true)
	})
}

// Anybody on the path could replace keys that come without TLS, and so log in as any of the issuer's users.
func TestKeysComeOnlyFromTheIssuerOverTLS(t *testing.T) {
	const path = "/openid/v1/jwks"
	platform, settings := startIssuer(t)
	plain := httptest.NewServer(platform)
	defer plain.Close()

	for _, test := range []struct {
		what, name, keys string
		want             bool
	}{
		{"a redirect to https", platform.URL, platform.URL + "/redirect?" + platform.URL + path, true},
		{"a redirect to http", platform.URL, platform.URL + "/redirect?" + plain.URL + path, false},
		{"keys at an http URL", platform.URL, plain.URL + path, false},
		{"the document of another tenant", platform.URL + "/other", platform.URL + path, false},
	} {
		platform.Override(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case path:
				platform.ServeHTTP(w, r)
			case "/redirect":
				http.Redirect(w, r, r.URL.RawQuery, http.StatusFound)
			default:
				_ = json.NewEncoder(w).Encode(map[string]string{"issuer": test.name, "jwks_uri": test.keys})
			}
		})

		t.Run(test.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v, _ := startVerifier(t, t.TempDir(), settings)
				wantAccepted(t, v, "a JWT", platform.JWT(subject, time.Hour), test.want)
			})
		})
	}
}

// Kubernetes renames its issuer and keeps its keys. Then the member restarts while the API server is down.
func TestRestartInAnOutageFindsTheLatestName(t *testing.T) {
	const renamed = "https://new.invalid"
	platform, _ := startIssuer(t)
	useAsAPIServer(t, platform)
	dir := t.TempDir()
	kubernetes := Issuer{URL: Kubernetes, CAFile: platform.CAFile, JWTFile: filepath.Join(dir, "token")}
	require.NoError(t, issuer.WriteFile(kubernetes.JWTFile, "own"))

	synctest.Test(t, func(t *testing.T) {
		_, stop := startVerifier(t, dir, kubernetes)
		synctest.Wait()
		platform.Override(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/openid-configuration") {
				_ = json.NewEncoder(w).Encode(map[string]string{"issuer": renamed})
				return
			}
			platform.ServeHTTP(w, r)
		})
		advance(refreshInterval)
		stop()

		platform.Override(http.NotFound)
		v, _ := startVerifier(t, dir, kubernetes)
		claims := platform.Claims(subject, time.Hour)
		wantAccepted(t, v, "the old name", platform.Sign(claims), false)
		claims["iss"] = renamed
		wantAccepted(t, v, "the new name", platform.Sign(claims), true)
	})
}

// The regular fetches go on at their usual pace after a login has asked for one, and after an outage.
func TestRefreshGoesOn(t *testing.T) {
	platform, settings := startIssuer(t)
	synctest.Test(t, func(t *testing.T) {
		v, _ := startVerifier(t, t.TempDir(), settings)
		synctest.Wait()
		wantRefreshes := func(when string) {
			t.Helper()
			for range 2 {
				old := platform.JWT(subject, time.Hour)
				wantAccepted(t, v, when+": the current key", old, true)
				platform.Replace()

				before := platform.Requests()
				advance(refreshInterval)
				if got := platform.Requests() - before; got != 2 {
					t.Errorf("%s: got %d requests in %v, want the 2 of one fetch", when, got, refreshInterval)
				}
				wantAccepted(t, v, when+": a withdrawn key", old, false) // This login asks for a fetch.
			}
		}
		wantRefreshes("at first")

		platform.Override(http.NotFound)
		advance(refreshInterval)
		platform.Override(nil)
		advance(retryInterval)
		wantRefreshes("after an outage")
	})
}
