package issuers

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/cluster/internal/disk"
	"github.com/fencelock/fencelock/internal/input"
	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	refreshInterval = 5 * time.Minute  // time between background fetches; a withdrawn key keeps working for this long
	retryInterval   = 10 * time.Second // replaces refreshInterval after a failure
	fetchPause      = time.Second      // minimum time between fetches
	fetchTimeout    = 10 * time.Second
	maxWait         = 2 * time.Second // how long a login waits for a fetch; well below a client's request timeout
	maxDocument     = 1 << 20         // bytes
)

// source keeps the keys of one issuer.
type source struct {
	Issuer
	base *url.URL // base URL of the issuer's discovery document
	file string   // path of the on-disk copy of known
	log  *zap.Logger

	// Only the two sources for Kubernetes have these; see kubernetes.go.
	fallback  *source // set in the API server's source
	apiServer *source // set in the fallback

	known  atomic.Pointer[published] // never nil; replaced only by a well-formed key set, which may be empty
	wanted chan struct{}             // signaled by a login that is waiting for the next fetch

	mu           sync.Mutex
	latest, next *fetch // latest may still be in progress; next has not begun
}

// fetch is one attempt to get an issuer's keys.
type fetch struct {
	done   chan struct{}
	failed bool // set before done is closed
}

func newFetch() *fetch { return &fetch{done: make(chan struct{})} }

func newSource(issuer Issuer, log *zap.Logger) (*source, error) {
	base, err := issuer.baseURL()
	if err != nil {
		return nil, err
	}
	if _, err := issuer.httpClient(); err != nil {
		return nil, fmt.Errorf("issuer %s: %w", issuer.URL, err)
	}

	s := emptySource(issuer, log)
	s.base = base
	if issuer.URL == Kubernetes {
		s.fallback = newFallback(s, log)
	}
	return s, nil
}

// emptySource returns a source that has neither keys nor a base URL.
func emptySource(issuer Issuer, log *zap.Logger) *source {
	first := newFetch()
	s := &source{
		Issuer: issuer,
		log:    log.With(zap.String("issuer", issuer.URL)),
		wanted: make(chan struct{}, 1),
		latest: first,
		next:   first,
	}
	s.known.Store(&published{})
	return s
}

// load reads the stored keys. A failure is only logged, because the member can still fetch them from the issuer.
func (s *source) load(dir string) {
	name := sha256.Sum256([]byte(s.URL))
	s.file = filepath.Join(dir, fmt.Sprintf("issuer-%x.json", name[:8]))

	var stored published
	text, err := os.ReadFile(s.file)
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err == nil {
		s.known.Store(&stored)
	} else if !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("cannot read the stored keys of an issuer", zap.Error(err))
	}
}

// await returns nil once enough reports true, or a fetch that began after the call has succeeded.
func (s *source) await(ctx context.Context, enough func(*published) bool) *Refusal {
	if enough(s.known.Load()) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	s.mu.Lock()
	latest, next := s.latest, s.next
	select {
	case s.wanted <- struct{}{}:
	default: // another login has asked already
	}
	s.mu.Unlock()

	for _, f := range []*fetch{latest, next} {
		select {
		case <-f.done:
			if enough(s.known.Load()) || (f == next && !f.failed) {
				return nil
			}
		case <-ctx.Done():
		}
	}

	refusal := Refuse("no known key has signed it, and this member cannot fetch the keys of issuer %s; see the member's log", s.URL)
	refusal.Temporary = true
	return refusal
}

// run fetches the keys at once, then regularly, and whenever a login asks for it. A source that is not in use
// does only the last.
func (s *source) run(ctx context.Context) {
	if !s.inUse() && !s.awaitTurn(ctx, refreshInterval) {
		return
	}

	var saved *published // the keys that this run last wrote to disk
	var warned time.Time
	for {
		f := s.begin()
		got, err := s.download(ctx)
		if err == nil {
			s.known.Store(got)
		}
		f.failed = err != nil
		close(f.done)

		interval := refreshInterval
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			interval = retryInterval
			if time.Since(warned) > time.Minute {
				warned = time.Now()
				s.log.Warn("cannot fetch the keys of an issuer; those that are known stay in use",
					zap.Int("known", len(s.known.Load().Keys)), zap.Error(err))
			}
		case saved == nil || saved.Issuer != got.Issuer || !slices.Equal(saved.Keys, got.Keys):
			if len(got.Keys) == 0 {
				s.log.Warn("an issuer publishes no key for signatures, so its earlier keys are withdrawn", zap.String("name", got.Issuer))
			} else {
				s.log.Info("fetched the keys of an issuer", zap.String("name", got.Issuer), zap.Int("keys", len(got.Keys)))
			}
			if err := disk.ReplaceJSON(s.file, got); err != nil {
				s.log.Warn("cannot store the keys of an issuer", zap.Error(err))
			} else {
				saved = got
			}
		}

		if !wait.Sleep(ctx, fetchPause) || !s.awaitTurn(ctx, interval-fetchPause) {
			return
		}
	}
}

// awaitTurn waits until a login asks for a fetch, or the source is in use at the end of an interval. It returns false if ctx ends.
func (s *source) awaitTurn(ctx context.Context, interval time.Duration) bool {
	for {
		select {
		case <-s.wanted:
			return true
		case <-time.After(interval):
			if s.inUse() {
				return true
			}
		case <-ctx.Done():
			return false
		}
	}
}

// begin returns the fetch that logins have been waiting for. Logins that arrive later will ask for a new fetch.
func (s *source) begin() *fetch {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.wanted:
	default:
	}
	s.latest, s.next = s.next, newFetch()
	return s.latest
}

// download returns the issuer's name and its usable keys. There are none if the issuer has withdrawn them all.
func (s *source) download(ctx context.Context) (*published, error) {
	if s.apiServer != nil {
		return s.downloadFallback(ctx)
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	client, err := s.httpClient()
	if err != nil {
		return nil, err
	}

	var discovery struct {
		Issuer string `json:"issuer"`
		Keys   string `json:"jwks_uri"`
	}
	if err := s.get(ctx, client, s.base.String()+"/.well-known/openid-configuration", &discovery); err != nil {
		return nil, err
	}
	switch {
	case s.URL == Kubernetes && discovery.Issuer != "":
		discovery.Keys = s.base.String() + "/openid/v1/jwks" // the document may name a host that the pod cannot reach
	case discovery.Issuer != s.URL:
		return nil, fmt.Errorf("its discovery document names the issuer %.200q; --jwt-issuers must have exactly that URL", discovery.Issuer)
	case !isHTTPS(discovery.Keys):
		return nil, fmt.Errorf("its keys are at %.200q; want an https URL", discovery.Keys)
	}

	var set keySet
	if err := s.get(ctx, client, discovery.Keys, &set); err != nil {
		return nil, err
	}
	usable, err := set.usable()
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", discovery.Keys, err)
	}
	return &published{Issuer: discovery.Issuer, Keys: usable}, nil
}

// get decodes the JSON document at an address. Only the issuer's own host and port get the member's JWT.
func (s *source) get(ctx context.Context, client *http.Client, address string, document any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}
	if s.JWTFile != "" && strings.EqualFold(hostPort(req.URL), hostPort(s.base)) {
		own, err := input.ReadFile(s.JWTFile)
		if err != nil {
			return err
		}
		req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(own)))
	}

	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		if s.JWTFile != "" && resp.Request.Header.Get("Authorization") == "" {
			return fmt.Errorf("get %s: %s; the JWT in jwt-file is sent only to %s", resp.Request.URL, resp.Status, hostPort(s.base))
		}
		return fmt.Errorf("get %s: %s", address, resp.Status)
	}

	text, err := io.ReadAll(io.LimitReader(input.Text(resp.Body), maxDocument))
	if err == nil {
		err = json.Unmarshal(text, document)
	}
	if err != nil {
		return fmt.Errorf("get %s: %w", address, err)
	}
	return nil
}

// httpClient returns a client with the current contents of the CA's file. It keeps no connection open.
func (i Issuer) httpClient() (*http.Client, error) {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12}}
	if i.URL != Kubernetes {
		transport.Proxy = http.ProxyFromEnvironment
	}
	if i.CAFile != "" {
		pool, err := certs.LoadPool(i.CAFile)
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig.RootCAs = pool
	}
	return &http.Client{Transport: transport, CheckRedirect: checkRedirect}, nil
}

func checkRedirect(req *http.Request, via []*http.Request) error {
	if req.URL.Scheme != "https" || len(via) > 3 {
		return errors.New("redirected too often, or away from https")
	}
	if !strings.EqualFold(hostPort(req.URL), hostPort(via[0].URL)) {
		req.Header.Del("Authorization") // net/http keeps it for subdomains and other ports
	}
	return nil
}

// hostPort returns the host and port of an https URL, even if it leaves the port out.
func hostPort(u *url.URL) string {
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
}
