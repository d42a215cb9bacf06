//go:build long && unix

package locks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/gateway"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/engine/remote"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// frontends are the three ways to reach a cluster: Go, the command line and HTTP.
type frontends struct {
	endpoint string
	client   *client.Client
	api      *gateway.API
}

func startFrontends(t *testing.T) frontends {
	endpoints := clustertest.Start(t, 1).Endpoints()
	api, err := gateway.New(gateway.Config{Client: client.Config{Endpoints: endpoints}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = api.Close() })
	return frontends{endpoint: endpoints[0], client: clitest.NewClient(t, endpoints), api: api}
}

func (f frontends) send(ctx context.Context, method, path, sequencer string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost/v1/"+path, nil)
	r.Header.Set("Fencing-Token", sequencer)
	w := httptest.NewRecorder()
	f.api.ServeHTTP(w, r)
	return w
}

// awaitClaims waits until a queue has n claims, and returns their IDs, the oldest first.
func (f frontends) awaitClaims(t *testing.T, name string, mode keys.Mode, n int) []remote.ID {
	t.Helper()
	ctx := clitest.Context(t)
	for {
		var claims []client.Claim
		if mode == keys.Permit {
			info, err := f.client.InspectSemaphore(ctx, name)
			require.NoError(t, err)
			claims = slices.Concat(info.Holders, info.Waiters)
		} else {
			info, err := f.client.Inspect(ctx, name)
			require.NoError(t, err)
			claims = slices.Concat(info.Holders, info.Waiters)
		}

		if len(claims) == n {
			var ids []remote.ID
			for _, claim := range claims {
				ids = append(ids, remote.ID{Sequencer: fencing.Sequencer{Lock: name, Token: claim.Token}, Mode: mode})
			}
			return ids
		}
		wait.Sleep(ctx, 5*time.Millisecond)
	}
}

// wantHeld asks each frontend whether a claim holds.
func (f frontends) wantHeld(t *testing.T, who string, id remote.ID, held bool) {
	t.Helper()
	status, code, refusal := http.StatusNoContent, app.ExitOK, error(nil)
	if !held {
		status, code, refusal = http.StatusConflict, app.ExitRefused, client.ErrNotHeld
	}

	if got := f.send(t.Context(), "GET", "verify/"+id.Lock, id.String()); got.Code != status {
		t.Errorf("%s, over HTTP: got %d %s, want %d", who, got.Code, got.Body, status)
	}
	if got := clitest.At(f.endpoint).Run("check", id.String()); got.Code != code {
		t.Errorf("%s, on the command line: got %+v, want the exit code %d", who, got, code)
	}
	if err := remote.Check(t.Context(), core.Of(f.client), id); !errors.Is(err, refusal) {
		t.Errorf("%s, in Go: got %v, want %v", who, err, refusal)
	}
}

// taker begins to acquire name, and returns a function that releases it after it was granted.
type taker func(t *testing.T, name string) (release func(remote.ID))

// inBackground calls acquire in a goroutine. The returned function waits for acquire, and then calls release.
func inBackground[H any](acquire func() H, release func(H, remote.ID)) func(remote.ID) {
	done := make(chan H, 1)
	go func() { done <- acquire() }()
	return func(id remote.ID) { release(<-done, id) }
}

func inGo[H interface{ Unlock(context.Context) error }](acquire func(context.Context, string) (H, error)) taker {
	type result struct {
		handle H
		err    error
	}
	return func(t *testing.T, name string) func(remote.ID) {
		return inBackground(func() result {
			handle, err := acquire(t.Context(), name)
			return result{handle, err}
		}, func(r result, _ remote.ID) {
			require.NoError(t, r.err)
			require.NoError(t, r.handle.Unlock(t.Context()))
		})
	}
}

func (f frontends) withLockCommand(flags ...string) taker {
	return func(t *testing.T, name string) func(remote.ID) {
		command := []string{name, "--", "sh", "-c", "echo running; exec sleep 60"}
		p := clitest.Start(t, f.endpoint, slices.Concat([]string{"lock"}, flags, command)...)
		return func(remote.ID) {
			p.Line()
			require.NoError(t, p.Cmd.Process.Signal(syscall.SIGTERM))
			_ = p.Cmd.Wait()
		}
	}
}

func (f frontends) withAcquireCommand(t *testing.T, name string) func(remote.ID) {
	c := clitest.At(f.endpoint)
	return inBackground(func() clitest.Result {
		return c.RunContext(t.Context(), "acquire", name, "--ttl", "1m", "--wait", "1m", "--reason", "x")
	}, func(r clitest.Result, id remote.ID) {
		r.Want(t, app.ExitOK)
		c.Run("release", id.String()).Want(t, app.ExitOK)
	})
}

func (f frontends) overHTTP(query string, inSession bool) taker {
	return func(t *testing.T, name string) func(remote.ID) {
		path := "locks/" + name + "?" + query
		if inSession {
			var opened struct{ Session string }
			require.NoError(t, json.Unmarshal(f.send(t.Context(), "POST", "sessions?ttl=60", "").Body.Bytes(), &opened))
			path += "&request=1&session=" + opened.Session
		}

		return inBackground(func() *httptest.ResponseRecorder {
			return f.send(t.Context(), "POST", path+"&wait=60", "")
		}, func(granted *httptest.ResponseRecorder, _ remote.ID) {
			if got := f.send(t.Context(), "DELETE", path, granted.Header().Get("Fencing-Token")); got.Code != http.StatusNoContent {
				t.Fatalf("release after %s: got %d %s, want 204", granted.Body, got.Code, got.Body)
			}
		})
	}
}

// Each frontend knows the waiters, holders and former holders of all frontends, in all modes.
func TestEveryDoorVerifiesEveryHolder(t *testing.T) {
	t.Parallel()
	f := startFrontends(t)
	c := f.client
	campaign := func(ctx context.Context, name string) (*client.Lock, error) {
		return c.Acquire(ctx, name, client.Options{Value: []byte("me"), Labels: keys.Election.Labels()})
	}
	share := func(ctx context.Context, name string) (*client.SharedLock, error) {
		return c.AcquireShared(ctx, name, client.Options{})
	}
	permit := func(ctx context.Context, name string) (*client.Permit, error) {
		return c.Semaphore(name, 1).Acquire(ctx, client.Options{})
	}

	for mode, takers := range map[keys.Mode]map[string]taker{
		keys.Exclusive: {
			"go": inGo(c.Lock), "leader": inGo(campaign),
			"lock": f.withLockCommand(), "acquire": f.withAcquireCommand,
			"http": f.overHTTP("", false), "session": f.overHTTP("", true),
		},
		keys.Shared: {
			"go": inGo(share), "lock": f.withLockCommand("--shared"),
			"http": f.overHTTP("&shared=true", false), "session": f.overHTTP("&shared=true", true),
		},
		keys.Permit: {
			"go": inGo(permit), "lock": f.withLockCommand("--limit", "1"),
			"http": f.overHTTP("&limit=1", false), "session": f.overHTTP("&limit=1", true),
		},
	} {
		for frontend, take := range takers {
			name := fmt.Sprintf("%s-%s", mode, frontend)
			t.Run(name, func(t *testing.T) {
				request := remote.Request{Name: name, TTL: time.Minute}
				if mode == keys.Permit {
					request.Mode, request.Permits = mode, 1
				}
				ahead, err := remote.Acquire(t.Context(), core.Of(c), request)
				require.NoError(t, err)

				release := take(t, name)
				id := f.awaitClaims(t, name, mode, 2)[1]
				f.wantHeld(t, "a waiter", id, false)

				require.NoError(t, remote.Release(t.Context(), core.Of(c), ahead.ID))
				f.wantHeld(t, "a holder", id, true)
				for _, other := range []keys.Mode{keys.Exclusive, keys.Shared, keys.Permit} {
					f.wantHeld(t, "a holder in the mode "+string(other), remote.ID{Sequencer: id.Sequencer, Mode: other}, other == mode)
				}

				release(id)
				f.wantHeld(t, "a former holder", id, false)
			})
		}
	}
}
