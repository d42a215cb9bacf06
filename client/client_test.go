package client_test

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

// Invalid names are refused before any request. There is no cluster in this test.
func TestNamesThatCannotBeAreRefusedAtOnce(t *testing.T) {
	c := newClientWith(t, client.Config{Endpoints: []string{"127.0.0.1:1"}, RequestTimeout: time.Hour})
	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()

	for _, name := range []string{
		"", "/", "//", "a/", "/a", "a//b", ".", "..", "a/..", "a/../b", "@", "a/@", "a/@/b", "a#1", "#",
		"\x00", "a\x00", "a\nb", "\r", "\t", "\x7f", "\u0085", "\xff\xfe", "a\xf0\x28",
		strings.Repeat("n", 256), strings.Repeat("n", 64<<10), strings.Repeat("😀", 64),
	} {
		what := func(call string) string { return fmt.Sprintf("%s(%.20q)", call, name) }
		wantError(t, what("Lock"), errOf(c.Lock(ctx, name)), client.ErrInvalidName)
		wantError(t, what("TryLock"), errOf(c.TryLock(ctx, name)), client.ErrInvalidName)
		wantError(t, what("Inspect"), errOf(c.Inspect(ctx, name)), client.ErrInvalidName)
		wantError(t, what("Do"), c.Do(ctx, name, nil), client.ErrInvalidName)

		if name == "" { // the zero Sequencer counts as missing
			continue
		}
		seq := fencing.Sequencer{Lock: name, Token: 1}
		wantError(t, what("KV"), errOf(c.KV(seq)), client.ErrInvalidName)
		wantError(t, what("Check"), c.Check(ctx, seq), client.ErrInvalidName)
	}

	if ctx.Err() != nil {
		t.Error("a call waited for the cluster, want no request")
	}
}

func TestNamesDoNotDisturbEachOther(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)
	a, b := newRootClient(t, cluster, "a"), newRootClient(t, cluster, "b") // no prefix covers these names
	names := []string{
		"a", "a/b", "a/b/c", "ab", "A", "a-b", "a/@b", "a@", "a.b", "...", "a/lock", "lock/a", "fence/a",
		" ", "a b", " a", "a ", "😀", "naïve", "nai\u0308ve", "a%", "%00", `a\b`, `"a"`, "*", "a?b", "~", "!",
		strings.Repeat("n", 255), strings.Repeat("n/", 127) + "n",
	}

	locks := map[string]*client.Lock{}
	for _, name := range names {
		l, err := a.TryLock(t.Context(), name)
		if err != nil {
			t.Fatalf("lock %.20q while the others are held: %v", name, err)
		}
		locks[name] = l
		if _, err := l.KV().Put(t.Context(), "x", []byte(name)); err != nil {
			t.Errorf("put under %.20q: %v", name, err)
		}
	}

	infos, err := collectLocks(b.List(t.Context(), ""))
	if err != nil || len(infos) != len(names) {
		t.Errorf("List: %d of them, %v, want %d", len(infos), err, len(names))
	}
	for _, name := range names {
		_, err := b.TryLock(t.Context(), name)
		wantLockedBy(t, fmt.Sprintf("TryLock(%.20q)", name), err, "a", locks[name].Token())
		if r, err := locks[name].KV().Get(t.Context(), "x"); err != nil || string(r.Value) != name {
			t.Errorf("get under %.20q: %.20q, %v, want its own name", name, r.Value, err)
		}
		if seq, err := fencing.ParseSequencer(locks[name].Sequencer().String()); err != nil || seq != locks[name].Sequencer() {
			t.Errorf("the sequencer's text of %.20q gives %v, %v", name, seq, err)
		}
	}

	for _, name := range names {
		mustUnlock(t, locks[name])
		l, err := b.TryLock(t.Context(), name)
		if err != nil {
			t.Errorf("TryLock(%.20q) after Unlock: %v", name, err)
			continue
		}
		if r, err := l.KV().Get(t.Context(), "x"); err != nil || string(r.Value) != name {
			t.Errorf("get under %.20q by the next holder: %.20q, %v, want its own name", name, r.Value, err)
		}
	}
}

func TestNamespacesAreApart(t *testing.T) {
	t.Parallel()
	cluster := startMember(t)

	var locks []*client.Lock
	for _, namespace := range []string{"", "fencelock2", "fencelock/lock", "team/a", "team"} {
		cfg := client.Config{Endpoints: cluster.Endpoints(), Namespace: namespace, Owner: namespace}
		cfg.TLS = testbed.RootTLS(t) // the user has rights only in the default namespace
		c := newClientWith(t, cfg)
		l, err := c.TryLock(t.Context(), "orders")
		if err != nil {
			t.Fatalf("namespace %q: %v", namespace, err)
		}
		infos, err := collectLocks(c.List(t.Context(), ""))
		if err != nil || len(infos) != 1 || len(infos[0].Holders) != 1 || infos[0].Holders[0].Token != l.Token() {
			t.Errorf("namespace %q: locks %v, %v, want its own alone", namespace, infos, err)
		}
		locks = append(locks, l)
	}

	var all []error
	for _, l := range locks {
		all = append(all, l.Unlock(t.Context()))
	}
	if err := errors.Join(all...); err != nil {
		t.Errorf("unlock: %v", err)
	}
}

func TestConfigsThatCannotWorkAreRefused(t *testing.T) {
	for what, cfg := range map[string]client.Config{
		"namespace":    {Namespace: "a//b"},
		"dial timeout": {RequestTimeout: -1},
		"endpoint":     {Endpoints: []string{"127.0.0.1:2379", ""}},
		"TTL":          {TTL: time.Millisecond},
	} {
		if c, err := client.New(cfg); err == nil {
			_ = c.Close()
			t.Errorf("%s: got no error, want one", what)
		}
	}
}

func TestConfigFromEnvRefusesAFile(t *testing.T) {
	t.Setenv("FENCELOCK_CONFIG", "/etc/fencelock.yaml")
	t.Setenv("FENCELOCK_CLIENT_ENDPOINTS", "")
	if got, err := client.ConfigFromEnv(); err == nil {
		t.Errorf("got %+v, want an error", got)
	}
}

func TestConfigFromEnv(t *testing.T) {
	for name, c := range map[string]struct {
		env  map[string]string
		want client.Config
	}{
		"nothing": {},
		"everything": {
			env: map[string]string{
				"ENDPOINTS": "a:1, https://b:2,", "NAMESPACE": "team/", "USER": "alice", "PASSWORD": "secret",
				"CACERT": "ca.pem", "CERT": "cert.pem", "KEY": "key.pem",
			},
			want: client.Config{
				Endpoints: []string{"a:1", "https://b:2"}, Namespace: "team/", Username: "alice", Password: "secret",
				TLSFiles: client.TLSFiles{CACert: "ca.pem", Cert: "cert.pem", Key: "key.pem"},
			},
		},
		"a password after the user": {
			env:  map[string]string{"USER": "alice:with:colons", "PASSWORD": "unused"},
			want: client.Config{Username: "alice", Password: "with:colons"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, variable := range []string{"ENDPOINTS", "NAMESPACE", "USER", "PASSWORD", "CACERT", "CERT", "KEY"} {
				t.Setenv("FENCELOCK_CLIENT_"+variable, c.env[variable])
			}

			got, err := client.ConfigFromEnv()
			require.NoError(t, err)
			if len(got.Endpoints) == 0 {
				got.Endpoints = nil
			}
			if !reflect.DeepEqual(got, c.want) {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
		})
	}
}

// Another process is still writing the file. Using only its complete PEM blocks would leave out the CA that is being added.
func TestTLSFilesHalfWritten(t *testing.T) {
	part := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("any")}))
	path := filepath.Join(t.TempDir(), "ca.pem")

	for _, text := range []string{part[:len(part)/2], part + part[:len(part)/2], part[:len(part)/2] + "\n" + part} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		err := conn.TLSFiles{CACert: path}.Check()
		if err == nil || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "incomplete PEM block") {
			t.Errorf("%q: got %v, want the file, and that it is half written", text, err)
		}
	}
}
