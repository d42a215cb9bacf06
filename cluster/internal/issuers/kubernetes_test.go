package issuers

import (
	"context"
	"encoding/json"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

// managed is a Kubernetes cluster whose API server names a public issuer, and has other keys than that.
type managed struct {
	apiServer, public *issuer.Issuer
	settings          Issuer
}

func startManaged(t *testing.T) managed {
	t.Helper()
	apiServer, _ := startIssuer(t)
	public, _ := startIssuer(t)
	useAsAPIServer(t, apiServer)

	m := managed{apiServer, public, Issuer{URL: Kubernetes, CAFile: apiServer.CAFile, JWTFile: filepath.Join(t.TempDir(), "token")}}
	require.NoError(t, issuer.WriteFile(m.settings.JWTFile, public.JWT(subject, time.Hour)))
	m.nameIssuer(public.URL)
	public.Override(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Errorf("the public issuer got the pod's token with %s", r.URL)
		}
		public.ServeHTTP(w, r)
	})
	return m
}

func (m managed) nameIssuer(name string) {
	m.apiServer.Override(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/openid-configuration") {
			_ = json.NewEncoder(w).Encode(map[string]string{"issuer": name})
			return
		}
		m.apiServer.ServeHTTP(w, r)
	})
}

// signedBy returns a JWT of the cluster with signer's key.
func (m managed) signedBy(signer *issuer.Issuer) string {
	return signer.Sign(m.public.Claims(subject, time.Hour))
}

// start is startVerifier. If trusted is set, the public issuer's CA takes the place of the system's.
func (m managed) start(t *testing.T, dir string, trusted bool) (v *Verifier, stop func()) {
	t.Helper()
	v = newVerifier(t, m.settings)
	if trusted {
		v.sources[0].fallback.CAFile = m.public.CAFile
	}
	return v, runVerifier(t, v, dir)
}

func TestKeysThatOnlyTheIssuerLists(t *testing.T) {
	m := startManaged(t)
	stranger, _ := startIssuer(t)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		v, stop := m.start(t, dir, true)
		wantAccepted(t, v, "the API server's key", m.signedBy(m.apiServer), true)
		advance(2 * refreshInterval)
		if got := m.public.Requests(); got != 0 {
			t.Errorf("got %d requests to the issuer before any JWT needed it, want none", got)
		}

		old := m.signedBy(m.public)
		wantAccepted(t, v, "the issuer's key", old, true)
		wantVerdict(t, v, "a key that neither lists", m.signedBy(stranger), "does not publish its key")
		m.public.Rotate()
		wantAccepted(t, v, "a rotated key", m.signedBy(m.public), true)

		stop()
		v, stop = m.start(t, dir, true)
		synctest.Wait()
		m.public.Withdraw()
		advance(refreshInterval)
		wantAccepted(t, v, "a withdrawn key", old, false)

		stop()
		m.apiServer.Override(http.NotFound)
		m.public.Override(http.NotFound)
		v, _ = m.start(t, dir, true)
		wantAccepted(t, v, "after a restart in an outage", m.signedBy(m.public), true)

		const renamed = "renamed"
		m.nameIssuer(renamed)
		advance(retryInterval)
		claims := m.public.Claims(subject, time.Hour)
		claims["iss"] = renamed
		wantAccepted(t, v, "a key of the former issuer", m.public.Sign(claims), false)
	})
}

// Each of the two sources withdraws only its own keys.
func TestOneSourceListsNoKeys(t *testing.T) {
	m := startManaged(t)
	noKeys := answer(`{"keys": []}`)
	synctest.Test(t, func(t *testing.T) {
		v, _ := m.start(t, t.TempDir(), true)
		wantKeys := func(when string, ofAPIServer, ofIssuer bool) {
			t.Helper()
			advance(refreshInterval)
			wantAccepted(t, v, when+": the API server's key", m.signedBy(m.apiServer), ofAPIServer)
			wantAccepted(t, v, when+": the issuer's key", m.signedBy(m.public), ofIssuer)
		}
		wantKeys("at first", true, true)

		overrideKeys(m.public, noKeys)
		wantKeys("the issuer lists none", true, false)

		m.public.Override(nil)
		m.apiServer.Override(answer(`{"issuer": "` + m.public.URL + `", "keys": []}`)) // serves as both documents
		wantKeys("the API server lists none", false, true)

		v, _ = m.start(t, t.TempDir(), true)
		wantKeys("a new member", false, true)

		overrideKeys(m.public, noKeys)
		wantKeys("both list none", false, false)
	})
}

// A login that cannot wait still has the keys fetched, but only from the sources that are in use.
func TestLoginThatCannotWait(t *testing.T) {
	m := startManaged(t)
	synctest.Test(t, func(t *testing.T) {
		v, _ := m.start(t, t.TempDir(), true)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		rotate := func(signer *issuer.Issuer) {
			t.Helper()
			advance(fetchPause)
			signer.Rotate()
			if _, refusal := v.Verify(ended, m.signedBy(signer)); refusal != nil && !refusal.Temporary {
				t.Errorf("a new key: got %+v, want no final refusal", refusal)
			}
			advance(fetchPause)
			if _, refusal := v.Verify(ended, m.signedBy(signer)); refusal != nil {
				t.Errorf("after the fetch: got %+v, want no refusal", refusal)
			}
		}

		rotate(m.apiServer)
		if got := m.public.Requests(); got != 0 {
			t.Errorf("got %d requests to the issuer for a key of the API server, want none", got)
		}
		wantAccepted(t, v, "the issuer's key", m.signedBy(m.public), true)
		rotate(m.public)
	})
}

// Both servers of this test have the same certificate, which is in the pod's CA file and not among the system's CAs.
func TestClusterCADoesNotVouchForTheIssuer(t *testing.T) {
	m := startManaged(t)
	synctest.Test(t, func(t *testing.T) {
		v, _ := m.start(t, t.TempDir(), false)
		wantAccepted(t, v, "the issuer's key", m.signedBy(m.public), false)
		wantAccepted(t, v, "the API server's key", m.signedBy(m.apiServer), true)
	})
}

// While the issuer is down, an unknown key is worth a retry only if the API server is known to lack keys.
func TestUnknownKeyWhileTheIssuerIsDown(t *testing.T) {
	m := startManaged(t)
	m.public.Override(http.NotFound)
	for own, wantTemporary := range map[*issuer.Issuer]bool{m.apiServer: false, m.public: true} {
		require.NoError(t, issuer.WriteFile(m.settings.JWTFile, m.signedBy(own)))
		synctest.Test(t, func(t *testing.T) {
			v, _ := m.start(t, t.TempDir(), true)
			if _, refusal := v.Verify(t.Context(), m.signedBy(m.public)); refusal == nil || refusal.Temporary != wantTemporary {
				t.Errorf("got the refusal %+v, want one with Temporary %t", refusal, wantTemporary)
			}
		})
	}
}

// A firewall that drops the requests to the issuer does not keep the API server's keys from being fetched.
func TestHungIssuerDelaysNoOtherKey(t *testing.T) {
	m := startManaged(t)
	asked, answered := make(chan struct{}), make(chan struct{})
	m.public.Override(func(w http.ResponseWriter, r *http.Request) {
		close(asked)
		issuer.Hang(w, r)
		close(answered)
	})

	v, stop := m.start(t, t.TempDir(), true)
	wantAccepted(t, v, "the issuer's key", m.signedBy(m.public), false)
	<-asked
	m.apiServer.Rotate()
	wantVerdict(t, v, "a new key of the API server", m.signedBy(m.apiServer), "k8s/billing/api")
	select {
	case <-answered:
		t.Error("the new key was accepted only after the request to the issuer had ended")
	default:
	}
	stop()
}
