package issuers

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/texts"
)

const subject = "system:serviceaccount:billing:api"

func startIssuer(t *testing.T) (*issuer.Issuer, Issuer) {
	t.Helper()
	platform, err := issuer.Start(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(platform.Close)
	return platform, Issuer{URL: platform.URL, Prefix: "k8s/", CAFile: platform.CAFile}
}

// startVerifier runs a verifier with its data in dir, until stop is called or the test ends.
func startVerifier(t *testing.T, dir string, list ...Issuer) (v *Verifier, stop func()) {
	t.Helper()
	v = newVerifier(t, list...)
	return v, runVerifier(t, v, dir)
}

func newVerifier(t *testing.T, list ...Issuer) *Verifier {
	t.Helper()
	return require.Must(New(list, zap.NewNop()))(t)
}

func runVerifier(t *testing.T, v *Verifier, dir string) (stop func()) {
	v.Load(dir)

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { v.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// verdict returns the user of a JWT, or the reason for its refusal. Like a client, it retries temporary refusals.
func verdict(t *testing.T, v *Verifier, text string) (result string) {
	t.Helper()
	require.Eventually(t, time.Minute, time.Millisecond, "a verdict on the JWT", func() bool {
		login, refusal := v.Verify(t.Context(), text)
		if refusal == nil {
			result = login.User
			return true
		}
		result = refusal.Reason
		return !refusal.Temporary
	})
	return result
}

func wantVerdict(t *testing.T, v *Verifier, what, text, want string) {
	t.Helper()
	if got := verdict(t, v, text); !strings.Contains(got, want) {
		t.Errorf("%s: got %q, want %q in it", what, got, want)
	}
}

func sign(t *testing.T, method jwt.SigningMethod, key any, claims jwt.MapClaims, header map[string]any) string {
	t.Helper()
	token := jwt.NewWithClaims(method, claims)
	for name, value := range header {
		token.Header[name] = value
	}
	text, err := token.SignedString(key)
	require.NoError(t, err)
	return text
}

func TestVerdicts(t *testing.T) {
	t.Parallel()
	platform, settings := startIssuer(t)
	other, otherSettings := startIssuer(t)
	otherSettings.Prefix = "ci/"
	strict, strictSettings := startIssuer(t)
	strictSettings.Prefix, strictSettings.Audience = "strict/", "vault"
	v, _ := startVerifier(t, t.TempDir(), settings, otherSettings, strictSettings)

	claims := platform.Claims(subject, time.Hour)
	with := func(name string, value any) string {
		changed := platform.Claims(subject, time.Hour)
		changed[name] = value
		return platform.Sign(changed)
	}
	good, forged := strings.Split(platform.Sign(claims), "."), strings.Split(with("sub", "admin"), ".")
	now := time.Now().Unix()

	for _, test := range []struct{ what, text, want string }{
		{"a good one", platform.Sign(claims), "k8s/billing/api"},
		{"one of the other issuer", other.JWT(subject, time.Hour), "ci/billing/api"},
		{"a single audience", with("aud", "fencelock"), "k8s/billing/api"},
		{"a clock that is a little ahead", with("nbf", now+30), "k8s/billing/api"},
		{"not valid yet", with("nbf", now+600), "not valid yet"},
		{"issued in the future", with("iat", now+600), "not valid yet"},
		{"just expired", with("exp", now), "expired at"},
		{"no expiry", with("exp", nil), "has no expiry"},
		{"another audience", with("aud", []string{"vault"}), `is ["vault"]; want "fencelock"`},
		{"the audience of another issuer", strict.JWT(subject, time.Hour), `want "vault"`},
		{"no audience", with("aud", nil), `want "fencelock"`},
		{"no subject", with("sub", ""), "no subject"},
		{"a claim that is spelled like the subject", with("ſub", "admin"), "k8s/billing/api"}, // it sorts after sub, unlike SUB
		{"an unknown issuer", with("iss", platform.URL+"/"), "not among the members' --jwt-issuers"},
		{"the other issuer's key", other.Sign(claims), "does not publish its key"},
		{"changed claims", good[0] + "." + forged[1] + "." + good[2], "does not match the key"},
		{"no signature", sign(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, claims, nil), `its algorithm is "none"`},
		{"a shared secret", sign(t, jwt.SigningMethodHS256, []byte("public"), claims, nil), `its algorithm is "HS256"`},
		{"an unknown algorithm", sign(t, jwt.SigningMethodHS256, []byte("k"), claims, map[string]any{"alg": "X"}), `its algorithm is "X"`},
		{"an extension", sign(t, jwt.SigningMethodHS256, []byte("k"), claims, map[string]any{"alg": "ES256", "crit": "b"}), "critical"},
		{"garbage", "a.b.c", "malformed"},
		{"nothing", "", "malformed"},
	} {
		wantVerdict(t, v, test.what, test.text, test.want)
	}
}

func TestKindsOfKeys(t *testing.T) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, minRSABits)
	require.NoError(t, err)
	public, edKey, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)

	encode := base64.RawURLEncoding.EncodeToString
	keys := published{Keys: []webKey{
		{ID: "rsa", Type: "RSA", Algorithm: "RS256", N: encode(rsaKey.N.Bytes()), E: "AQAB"},
		{ID: "enc", Type: "RSA", Use: "enc", N: encode(rsaKey.N.Bytes()), E: "AQAB"},
		{ID: "ed", Type: "OKP", Curve: "Ed25519", X: encode(public)},
	}}

	for _, test := range []struct {
		method jwt.SigningMethod
		key    any
		id     string
		want   bool
	}{
		{jwt.SigningMethodRS256, rsaKey, "rsa", true},
		{jwt.SigningMethodEdDSA, edKey, "ed", true},
		{jwt.SigningMethodEdDSA, edKey, "", true},
		{jwt.SigningMethodEdDSA, edKey, "rsa", false},
		{jwt.SigningMethodPS256, rsaKey, "rsa", false},
		{jwt.SigningMethodRS256, rsaKey, "enc", false},
	} {
		if got, _ := keys.verify(sign(t, test.method, test.key, nil, nil), test.method.Alg(), test.id); got != test.want {
			t.Errorf("%s with the key %q: got %v, want %v", test.method.Alg(), test.id, got, test.want)
		}
	}
}

func TestAudiencesMatchExactly(t *testing.T) {
	claims := jwt.RegisteredClaims{Subject: subject, ExpiresAt: jwt.NewNumericDate(time.Now().Add(time.Hour))}
	audiences := append(texts.Alike(), "a/", "fencelock")
	for _, wanted := range audiences {
		for _, given := range audiences {
			for _, list := range [][]string{{given}, {given, ""}, {"vault", given}} {
				claims.Audience = list
				if refusal := checkClaims(claims, wanted); (refusal == nil) != (given == wanted) {
					t.Fatalf("%q for the audience %q: got the refusal %v, want one unless it is in the list", list, wanted, refusal)
				}
			}
		}
	}
}

// A JWT's user depends on its exact subject and on the issuer that its exact name stands for. All these issuers have the same
// key, as the tenants of one provider may, so only the text tells them apart.
func TestIssuerAndSubjectDecideTheUser(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
	platform, _ := startIssuer(t)
	list := []Issuer{
		{URL: "https://alias", AliasOf: Kubernetes},
		{URL: "https://id/a", Prefix: "a/"},
		{URL: Kubernetes, CAFile: platform.CAFile},
		{URL: "https://id/a/", Prefix: "aa/"},
		{URL: "https://id/A", Prefix: "A/"},
	}
	prefixes := map[string]string{
		"https://alias": "k8s/", "https://pods": "k8s/", "https://id/a": "a/", "https://id/a/": "aa/", "https://id/A": "A/",
	}
	require.NoError(t, Check(list))
	v := require.Must(New(list, zap.NewNop()))(t)

	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	key := webKey{Type: "OKP", Curve: "Ed25519", X: base64.RawURLEncoding.EncodeToString(public)}
	for _, s := range v.sources {
		s.known.Store(&published{Issuer: strings.Replace(s.URL, Kubernetes, "https://pods", 1), Keys: []webKey{key}})
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel() // so that an unknown name does not wait for a fetch
	check := func(name, subject string) {
		claims := platform.Claims(subject, time.Hour)
		claims["iss"] = name
		var want string
		if prefix, ok := prefixes[name]; ok {
			want = Issuer{Prefix: prefix}.userOf(subject)
		}

		if got, refusal := v.Verify(ended, sign(t, jwt.SigningMethodEdDSA, private, claims, nil)); got.User != want {
			t.Fatalf("%q of %q: got the user %q and the refusal %v, want the user %q", subject, name, got.User, refusal, want)
		}
	}

	check(Kubernetes, subject)
	for name, prefix := range prefixes {
		for _, subject := range append(texts.Alike(), subject, prefix+"a") {
			check(name, subject)
		}
		for _, similar := range []string{name + "/", name + "a", name + " ", name[1:], name[:len(name)-1], strings.ToUpper(name)} {
			check(similar, subject)
		}
	}
}

func TestKeysAreRotated(t *testing.T) {
	t.Parallel()
	platform, settings := startIssuer(t)
	v, _ := startVerifier(t, t.TempDir(), settings)
	old := platform.JWT(subject, time.Hour)
	wantVerdict(t, v, "the first key", old, "k8s/billing/api")

	platform.Rotate()
	platform.Withdraw()
	wantVerdict(t, v, "a new key", platform.JWT(subject, time.Hour), "k8s/billing/api")

	platform.Replace()
	wantVerdict(t, v, "a new key with the same ID", platform.JWT(subject, time.Hour), "k8s/billing/api")

	began, before := time.Now(), platform.Requests()
	var strangers sync.WaitGroup
	for range 200 {
		strangers.Go(func() {
			if _, refusal := v.Verify(t.Context(), old); refusal == nil {
				t.Error("a withdrawn key still works")
			}
		})
	}
	strangers.Wait()
	if got, most := platform.Requests()-before, 2*int(2+time.Since(began)/fetchPause); got > most {
		t.Errorf("got %d requests at the issuer, want at most %d", got, most)
	}
}

func answer(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) }
}

// overrideKeys lets a handler answer the requests for an issuer's keys.
func overrideKeys(platform *issuer.Issuer, keys http.HandlerFunc) {
	platform.Override(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/jwks") {
			keys(w, r)
		} else {
			platform.ServeHTTP(w, r)
		}
	})
}

func TestKeysOutlastAnOutageAndARestart(t *testing.T) {
	t.Parallel()
	for name, keys := range map[string]http.HandlerFunc{
		"hanging":   issuer.Hang,
		"failing":   http.NotFound,
		"no body":   answer(``),
		"no list":   answer(`{"error": "try again"}`),
		"null":      answer(`{"keys": null}`),
		"no type":   answer(`{"keys": [{}]}`),
		"damaged":   answer(`{"keys": [{"kty": "RSA", "n": "?", "e": "AQAB"}]}`),
		"secret":    answer(`{"keys": [{"kty": "oct", "k": "AQAB"}]}`),
		"garbled":   answer(`<html>`),
		"cut short": answer(`{"keys": []`),
		"mixed up":  answer(`{"keys": []}{"kty": "EC"}]}`),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			platform, settings := startIssuer(t)
			dir := t.TempDir()
			known := platform.JWT(subject, time.Hour)
			v, stop := startVerifier(t, dir, settings)
			wantVerdict(t, v, "before the outage", known, "k8s/billing/api")

			overrideKeys(platform, keys)
			platform.Rotate()
			if _, refusal := v.Verify(t.Context(), platform.JWT(subject, time.Hour)); refusal == nil || !refusal.Temporary {
				t.Errorf("an unknown key: got %+v, want a temporary refusal", refusal)
			}
			wantVerdict(t, v, "in the outage", known, "k8s/billing/api")
			stop()

			restarted, err := New([]Issuer{settings}, zap.NewNop())
			require.NoError(t, err)
			restarted.Load(dir)
			wantVerdict(t, restarted, "after a restart, without any fetch", known, "k8s/billing/api")
		})
	}
}

func TestOnlyTheIssuersHostGetsTheMembersJWT(t *testing.T) {
	t.Parallel()
	// The second host is another name for the same address, for which the test's certificate is valid too.
	for host, want := range map[string]string{"127.0.0.1": "Bearer own", "[::ffff:127.0.0.1]": ""} {
		platform, settings := startIssuer(t)
		settings.JWTFile = filepath.Join(t.TempDir(), "token")
		require.NoError(t, issuer.WriteFile(settings.JWTFile, "own"))
		keys := strings.Replace(platform.URL, "127.0.0.1", host, 1) + "/openid/v1/jwks"
		platform.Override(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/openid-configuration") {
				_ = json.NewEncoder(w).Encode(map[string]string{"issuer": platform.URL, "jwks_uri": keys})
				return
			}
			if got := r.Header.Get("Authorization"); got != want {
				t.Errorf("keys at %s: got the authorization %q, want %q", host, got, want)
			}
			platform.ServeHTTP(w, r)
		})

		v, _ := startVerifier(t, t.TempDir(), settings)
		wantVerdict(t, v, "keys at "+host, platform.JWT(subject, time.Hour), "k8s/billing/api")
	}
}

func TestSubdomainsAndOtherPortsGetNoJWT(t *testing.T) {
	t.Parallel()
	platform, settings := startIssuer(t)
	settings.JWTFile = filepath.Join(t.TempDir(), "token")
	require.NoError(t, issuer.WriteFile(settings.JWTFile, "own"))

	platform.Override(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/moved/keys": // net/http copies the first request's headers again for a second redirect
			http.Redirect(w, r, "/keys", http.StatusFound)
		case r.Header.Get("Authorization") != "Bearer own":
			w.WriteHeader(http.StatusForbidden)
		case r.URL.Path == "/redirect":
			http.Redirect(w, r, "https://"+r.URL.RawQuery+"/keys", http.StatusFound)
		default:
			fmt.Fprint(w, "{}")
		}
	})

	client, err := settings.httpClient()
	require.NoError(t, err)
	client.Transport.(*http.Transport).Proxy = nil
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, strings.TrimPrefix(platform.URL, "https://"))
	}
	s := &source{Issuer: settings, base: &url.URL{Host: "example.com"}} // the test's certificate is valid for its subdomains too

	for host, getsJWT := range map[string]bool{
		"example.com":      true,
		"example.com:443":  true,
		"example.com:8443": false,
		"keys.example.com": false,
	} {
		keys := "https://" + host + "/keys"
		refusal := "get " + keys + ": 403 Forbidden; the JWT in jwt-file is sent only to example.com:443"
		redirect := "https://example.com/redirect?" + host
		for _, address := range []string{keys, redirect, redirect + "/moved"} {
			err := s.get(t.Context(), client, address, new(any))
			if getsJWT {
				require.NoError(t, err)
			} else if err == nil || err.Error() != refusal {
				t.Errorf("%s: got %v, want %q", address, err, refusal)
			}
		}
	}
}

// useAsAPIServer sets the variables by which a pod finds its API server.
func useAsAPIServer(t *testing.T, platform *issuer.Issuer) {
	t.Helper()
	address, err := url.Parse(platform.URL)
	require.NoError(t, err)
	t.Setenv("KUBERNETES_SERVICE_HOST", address.Hostname())
	t.Setenv("KUBERNETES_SERVICE_PORT", address.Port())
}

// The issuer's name and the address of its keys may point outside the cluster, to hosts that a pod cannot reach.
func TestKubernetes(t *testing.T) {
	unreachable, _ := startIssuer(t)
	unreachable.Override(issuer.Hang)
	name := unreachable.URL
	platform, _ := startIssuer(t)
	useAsAPIServer(t, platform)
	own := filepath.Join(t.TempDir(), "token")
	rotateOwn := func(text string) {
		require.NoError(t, issuer.WriteFile(own, text+"\n"))
		platform.Override(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Header.Get("Authorization") != "Bearer "+text:
				w.WriteHeader(http.StatusUnauthorized)
			case strings.HasSuffix(r.URL.Path, "/openid-configuration"):
				_ = json.NewEncoder(w).Encode(map[string]string{"issuer": name, "jwks_uri": name + "/keys"})
			default:
				platform.ServeHTTP(w, r)
			}
		})
	}

	rotateOwn("first")
	v, _ := startVerifier(t, t.TempDir(), Issuer{URL: Kubernetes, CAFile: platform.CAFile, JWTFile: own})
	claims := platform.Claims(subject, time.Hour)
	wantVerdict(t, v, "the address of the API server", platform.Sign(claims), "not among")
	claims["iss"] = name
	wantVerdict(t, v, "the name in the document", platform.Sign(claims), "k8s/billing/api")

	rotateOwn("second")
	platform.Rotate()
	wantVerdict(t, v, "after both rotations", platform.Sign(claims), "k8s/billing/api")
}

func TestKubernetesRenamesItsIssuer(t *testing.T) {
	const renamed = "renamed" // not a URL, so an unknown key leads to no request
	platform, _ := startIssuer(t)
	stranger, _ := startIssuer(t)
	useAsAPIServer(t, platform)
	kubernetes := Issuer{URL: Kubernetes, Audience: "locks", CAFile: platform.CAFile, JWTFile: filepath.Join(t.TempDir(), "token")}
	require.NoError(t, issuer.WriteFile(kubernetes.JWTFile, "own"))
	claimsOf := func(name string) jwt.MapClaims {
		claims := platform.Claims(subject, time.Hour)
		claims["iss"] = name
		claims["aud"] = "locks"
		return claims
	}

	v, _ := startVerifier(t, t.TempDir(), kubernetes, Issuer{URL: platform.URL, AliasOf: Kubernetes})
	old := platform.Sign(claimsOf(platform.URL))
	wantVerdict(t, v, "before the change", old, "k8s/billing/api")

	platform.Override(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/openid-configuration") {
			_ = json.NewEncoder(w).Encode(map[string]string{"issuer": renamed})
			return
		}
		platform.ServeHTTP(w, r)
	})
	wantVerdict(t, v, "a new pod", platform.Sign(claimsOf(renamed)), "k8s/billing/api")
	wantVerdict(t, v, "a running pod", old, "k8s/billing/api")
	wantVerdict(t, v, "a name that is not listed", platform.Sign(claimsOf("https://other.invalid")), "not among")
	wantVerdict(t, v, "no name", platform.Sign(claimsOf("")), "not among")
	wantVerdict(t, v, "the alias with another key", stranger.Sign(claimsOf(platform.URL)), "does not publish its key")
	wantVerdict(t, v, "the alias with the default audience", platform.JWT(subject, time.Hour), `want "locks"`)
}
