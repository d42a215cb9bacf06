//go:build system

package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/issuer"
	"github.com/fencelock/fencelock/internal/test/require"
)

// workload is the subject of a JWT that logs in as k8s/shop/api.
const workload = "system:serviceaccount:shop:api"

// jwtLifetime is shorter than a long poll in Python and JavaScript, so JWTs expire in the middle of a poll.
const jwtLifetime = 9 * time.Second

// In each language, a holder and a waiter survive rotations of their JWT and of the issuer's keys. They also survive an outage of
// the issuer, even when a JWT arrives whose key the members do not know. All workers share one cluster and one JWT file.
func TestLoginByJWT(t *testing.T) {
	t.Parallel()
	for _, l := range languages {
		if l.prepare != nil {
			l.prepare(t) // before any timeout starts
		}
	}

	platform, err := issuer.Start(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(platform.Close)
	c, err := sharedRig(t).startCluster(clusterConfig{Users: true, TLS: true, issuer: platform.Setting()})
	require.NoError(t, err)
	t.Cleanup(c.close)

	observer, err := client.New(client.Config{
		Endpoints:      c.Endpoints,
		TLSFiles:       client.TLSFiles{CACert: c.CA},
		Username:       "root",
		Password:       password,
		RequestTimeout: testTimeout,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = observer.Close() })

	// A pod has only the CA and a JWT. Its first JWT is meant for another service.
	tlsDir, volume := t.TempDir(), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(tlsDir, "ca.pem"), []byte(require.File(t, c.CA)), 0o600))
	file := filepath.Join(volume, "token")
	require.NoError(t, os.Symlink("..data/token", file))
	claims := platform.Claims(workload, time.Hour)
	claims["aud"] = "vault"
	foreign := platform.Sign(claims)
	require.NoError(t, projectJWT(volume, foreign))

	type pair struct {
		scenario
		holder, waiter *worker
		place          fencing.Token // the waiter's
	}
	var pairs []*pair
	for _, l := range languages {
		endpoints := c.HTTP
		if l.grpc {
			endpoints = c.Endpoints
		}
		startPod := func() *worker {
			cfg := settings{ttl: 25, requestTimeout: 50} // the locks have to be renewed to outlast three JWTs
			return startWorker(t, l, cfg, endpoints, "FENCELOCK_TLS_DIR="+tlsDir, "FENCELOCK_CLIENT_JWT_FILE="+file)
		}
		p := &pair{scenario: scenario{T: t, lock: "orders/" + l.name, observer: observer}, holder: startPod(), waiter: startPod()}
		p.waiter.send("lock", p.lock, "600")
		pairs = append(pairs, p)
	}

	for _, p := range pairs {
		_, text := p.waiter.expect(failed)
		denied := strings.Contains(text, "DeniedError") || strings.Contains(text, "UsageException") ||
			p.lock == "orders/Go" // the Go worker does not print the error's type
		leaked := slices.ContainsFunc(strings.Split(foreign, "."), func(part string) bool { return strings.Contains(text, part) })
		if !denied || !strings.Contains(text, "audience") || leaked {
			t.Errorf("%s: got %q, want a refusal that names the audience, without the JWT", p.lock, text)
		}
	}

	rotate := func() error { return projectJWT(volume, platform.JWT(workload, jwtLifetime)) }
	require.NoError(t, rotate())
	var kubelet errgroup.Group
	rotating, stopRotating := context.WithCancel(t.Context())
	defer stopRotating()
	kubelet.Go(func() error { return repeat(rotating, 250*time.Millisecond, rotate) })
	t.Cleanup(func() { require.NoError(t, kubelet.Wait()) })

	for _, p := range pairs {
		p.holder.send("lock", p.lock, "60")
	}
	for _, p := range pairs {
		p.holder.expect(ok)
		p.waiter.send("lock", p.lock, "600")
	}
	for _, p := range pairs {
		p.awaitQueue(1)
		info, err := observer.Inspect(t.Context(), p.lock)
		require.NoError(t, err)
		p.place = info.Waiters[0].Token
	}

	tlsConfig, err := transport.TLSInfo{TrustedCAFile: c.CA}.ClientConfig()
	require.NoError(t, err)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig}, Timeout: testTimeout}
	outlastJWT := func(phase string) {
		probe, err := http.NewRequest(http.MethodGet, c.HTTP[0]+"/v1/locks/orders/probe", nil)
		require.NoError(t, err)
		probe.Header.Set("Authorization", "Bearer "+platform.JWT(workload, jwtLifetime))
		require.Eventually(t, testTimeout, 250*time.Millisecond, "a JWT from the start of the phase has expired", func() bool {
			resp, err := web.Do(probe)
			require.NoError(t, err)
			defer resp.Body.Close()
			body, _ := io.ReadAll(resp.Body)
			return resp.StatusCode == http.StatusUnauthorized && strings.Contains(string(body), "expired")
		})

		for _, p := range pairs {
			p.holder.do(ok, "put", p.lock, phase)
		}
	}

	outlastJWT("rotation")

	platform.Rotate()
	platform.Withdraw()
	outlastJWT("new-key")

	platform.Override(issuer.Hang)
	stopRotating()
	require.NoError(t, kubelet.Wait())
	require.NoError(t, projectJWT(volume, platform.JWT(workload, time.Hour)))
	outlastJWT("outage")

	for _, p := range pairs {
		p.holder.do(ok, "unlock")
		_, text := p.waiter.expect(ok)
		granted, err := fencing.ParseSequencer(text)
		require.NoError(t, err)
		if granted.Token != p.place {
			t.Errorf("%s: the waiter got the token %v, want %v, with which it joined the queue", p.lock, granted.Token, p.place)
		}
		p.waiter.do(ok, "put", p.lock, "granted")
	}

	platform.Rotate()
	require.NoError(t, projectJWT(volume, platform.JWT(workload, time.Hour)))
	for _, p := range pairs {
		p.waiter.send("put", p.lock, "unknown-key")
	}
	for _, p := range pairs {
		p.waiter.expect(ok)
		p.waiter.do(ok, "unlock")
	}
}

// projectJWT replaces the JWT in a volume as the kubelet does: it swaps a link to a directory, and removes the old one.
func projectJWT(volume, jwt string) error {
	dir, err := os.MkdirTemp(volume, "..")
	if err != nil {
		return err
	}

	link := filepath.Join(volume, "..data")
	old, _ := os.Readlink(link) // there is none at first
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "token"), []byte(jwt), 0o600),
		os.Symlink(dir, link+"_tmp"),
		os.Rename(link+"_tmp", link),
		os.RemoveAll(old),
	)
}

// repeat calls step at each interval, until it fails or ctx ends.
func repeat(ctx context.Context, interval time.Duration, step func() error) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(interval):
			if err := step(); err != nil {
				return err
			}
		}
	}
}

// A client keeps using its last JWT while the file is empty, malformed or missing. The shared cluster has no users and
// accepts any JWT, so the refusals come from the proxies.
func unsteadyJWTFile(s *scenario) {
	file := filepath.Join(s.TempDir(), "token")
	require.NoError(s, issuer.WriteFile(file, "first.b.c\n"))
	p, elsewhere := s.proxies[0], s.proxies[1]
	w := startWorker(s.T, s.language, patient, []string{p.server.URL}, "FENCELOCK_CLIENT_JWT_FILE="+file)
	w.do(ok, "lock", s.lock, "60")

	put := func(want string) {
		s.Helper()
		before := len(p.seen(write.method, write.path))
		w.do(ok, "put", "balance", want)
		if !slices.ContainsFunc(p.seen(write.method, write.path)[before:], func(r request) bool {
			return r.header.Get("Authorization") == "Bearer "+want
		}) {
			s.Fatalf("no write had the JWT %s", want)
		}
	}

	for _, content := range []string{"", "a.b.c\r\nHost: \x00\xff"} {
		require.NoError(s, issuer.WriteFile(file, content))
		put("first.b.c")
	}
	require.NoError(s, os.Remove(file))
	put("first.b.c")

	// The file is back, but only after the request with the old JWT has left.
	require.NoError(s, p.add(rule{
		Fault: refuse, Method: write.method, Path: write.path, Count: 1, Status: http.StatusUnauthorized,
		Body:   `{"type": "#login", "status": 401, "detail": "the JWT has expired"}`,
		header: http.Header{"Content-Type": {"application/problem+json"}},
		only:   func([]byte) bool { return issuer.WriteFile(file, "second.b.c") == nil },
	}))
	put("second.b.c")

	// The JWT is never sent to the target of a redirect.
	require.NoError(s, p.add(rule{
		Fault: refuse, Method: http.MethodGet, Path: "/v1/kv/", Count: 1, Status: http.StatusTemporaryRedirect,
		header: http.Header{"Location": {elsewhere.server.URL + "/v1/cluster"}},
	}))
	w.send("get", "balance")
	w.expect(ok, failed)
	if got := len(elsewhere.seen("", "")); got > 0 {
		s.Fatalf("got %d requests at the target of a redirect, want none", got)
	}
}
