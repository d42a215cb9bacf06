//go:build system

package main

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/hold"
	"github.com/fencelock/fencelock/internal/test/require"
)

// A holder in each language, and a hold, take their locks while ann may use all names. They keep them when she is
// confined to their prefix.
func TestLocksSurviveNarrowerRights(t *testing.T) {
	t.Parallel()
	for _, l := range languages {
		if l.prepare != nil {
			l.prepare(t) // before any timeout starts
		}
	}

	const grant = "grant ann --prefix orders/"
	var group sync.WaitGroup // the cases mostly wait
	for name, tt := range map[string]narrowing{
		"auth enable":                   {before: []string{grant}, change: []string{"enable"}},
		"auth enable with certificates": {before: []string{grant}, change: []string{"enable"}, certs: true},
		"revoke --all": {
			before: []string{"grant ann --all", "enable"},
			change: []string{grant, "revoke ann --all"},
		},
	} {
		group.Go(func() { t.Run(name, tt.run) })
	}
	group.Wait()
}

// narrowing is a change that leaves ann with the prefix orders/.
type narrowing struct {
	before, change []string // subcommands of "fencelock auth"
	certs          bool     // whether ann logs in with a certificate instead of a password
}

func (n narrowing) run(t *testing.T) {
	ctx := t.Context()
	c, err := sharedRig(t).startCluster(clusterConfig{TLS: true, ClientCerts: n.certs})
	require.NoError(t, err)
	t.Cleanup(c.close)

	login := func(user string) []string {
		ca := "FENCELOCK_CLIENT_CACERT=" + c.CA
		if n.certs {
			base := filepath.Join(filepath.Dir(c.CA), user)
			return []string{ca, "FENCELOCK_CLIENT_CERT=" + base + ".pem", "FENCELOCK_CLIENT_KEY=" + base + ".key"}
		}
		return []string{ca, "FENCELOCK_CLIENT_USER=" + user, "FENCELOCK_CLIENT_PASSWORD=" + password}
	}
	auth := func(commands ...string) {
		for _, command := range commands {
			args := []string{"auth", "--endpoints", c.Endpoints[0], "--request-timeout", "60s"}
			cmd := exec.Command(sharedRig(t).binary, slices.Insert(args, 1, strings.Fields(command)...)...)
			cmd.Env = append(login("root"), "FENCELOCK_NEW_PASSWORD="+password)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("fencelock auth %s: %v\n%s", command, err, out)
			}
		}
	}
	auth("user add root")
	auth(n.before...)

	cfg := client.Config{Endpoints: c.Endpoints, TLSFiles: client.TLSFiles{CACert: c.CA}, RequestTimeout: testTimeout}
	if n.certs {
		cfg.TLSFiles.Cert, cfg.TLSFiles.Key = c.Cert, c.Key
	} else {
		cfg.Username, cfg.Password = "ann", password
	}
	ann, err := client.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = ann.Close() })
	held, err := hold.Acquire(ctx, ann, hold.Request{Name: "orders/hold", TTL: time.Hour})
	require.NoError(t, err)

	const ttl = 20
	holders := map[string]*worker{}
	for _, l := range languages {
		endpoints := c.HTTP
		if l.grpc {
			endpoints = c.Endpoints
		}
		holders[l.name] = startWorker(t, l, settings{ttl: ttl, requestTimeout: 50}, endpoints, login("ann")...)
		holders[l.name].do(ok, "lock", "orders/"+l.name, "60")
	}

	auth(n.change...)

	// Once a hold that began after the change has expired, so has every session that could not be renewed.
	timer := hold.Request{Name: "orders/timer", TTL: ttl * time.Second, Wait: 2 * testTimeout}
	for range 2 {
		require.Must(hold.Acquire(ctx, ann, timer))(t)
	}

	for name, w := range holders {
		w.send("put", "state", "kept")
		if got, text := w.expect(ok, lost, failed); got != ok {
			t.Errorf("%s: got %s %s, want it to hold its lock", name, got, text)
			continue
		}
		w.do(ok, "unlock")
	}
	require.Must(hold.Renew(ctx, ann, held.Sequencer, 0))(t)
	require.NoError(t, hold.Release(ctx, ann, held.Sequencer))
}
