package config

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/windows"
)

// eachSource returns the sources that set one key to text: a file, a variable and a flag.
func eachSource(t *testing.T, key, text string) []Sources {
	t.Helper()
	s, flags := find(t, key), allFlags()
	require.NoError(t, flags.Parse([]string{s.flag() + "=" + text}))
	return []Sources{{File: inFile(t, key, text)}, {Env: []string{s.variable() + "=" + text}}, {Flags: flags}}
}

// Whatever YAML takes for a number, a boolean or a date means in a file what it means in a variable.
func TestFileMeansTheSameAsAVariable(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"0", "0", "1", "7", "9", "_", ".", "e3", "x", "true", "2026-01-02", "d", "GiB"}
	for range 100 {
		text := ""
		for range 1 + r.IntN(4) {
			text += pieces[r.IntN(len(pieces))]
		}

		for key, format := range map[string]string{
			"token-floor": "%s", "quota": "%s", "retention": "%s", "name": "%s", "insecure": "%s", "auth-admins": "[%s]",
		} {
			content := fmt.Sprintf("server:\n  %s: "+format, key, text)
			got, err := Load(Sources{File: "-", Stdin: strings.NewReader(content)})
			want, wantErr := Load(Sources{Env: []string{find(t, "server."+key).variable() + "=" + text}})
			if (err == nil) != (wantErr == nil) || !reflect.DeepEqual(got.Server, want.Server) {
				t.Fatalf("%q: got %+v, %v; want %+v, %v", content, got.Server, err, want.Server, wantErr)
			}
		}
	}
}

func TestSpellings(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	for _, test := range []struct {
		key, text string
		field     func(Config) any
		want      any
	}{
		{"server.token-floor", "0123", func(c Config) any { return c.Server.TokenFloor }, int64(123)},
		{"server.quota", "8_589_934_592", func(c Config) any { return c.Server.Quota }, int64(8 << 30)},
		{"server.name", "1.10", func(c Config) any { return c.Server.Name }, "1.10"},
		{"server.history-age", "30d", func(c Config) any { return c.Server.HistoryAge }, 720 * time.Hour},
		{"server.retention", "1d12h", func(c Config) any { return c.Server.Retention }, 36 * time.Hour},
		{"server.peers", "a:1 b:2, c:3", func(c Config) any { return c.Server.Peers }, []string{"a:1", "b:2", "c:3"}},
		{"client.owner", "~/fl", func(c Config) any { return c.Client.Owner }, "~/fl"},
		{"server.jwt-issuers", "kubernetes cacert=~/ca jwt-file=~/jwt", func(c Config) any {
			issuer := require.Must(c.Server.issuers())(t)[0]
			return issuer.CAFile + " " + issuer.JWTFile
		}, "/home/ann/ca /home/ann/jwt"},
	} {
		for _, from := range eachSource(t, test.key, test.text) {
			c := mustLoad(t, from)
			if got := test.field(c); !reflect.DeepEqual(got, test.want) {
				t.Errorf("%s %q by %s: got %v, want %v", test.key, test.text, c.setting(test.key).Source, got, test.want)
			}
		}
	}
}

func TestEveryPathExpandsTheHomeDirectory(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	for i, s := range allSettings() {
		if s.value.kind != "string" || !(strings.Contains(s.usage, "file") || strings.Contains(s.usage, "directory")) {
			continue
		}

		for _, from := range eachSource(t, s.key, "~/fl") {
			c := mustLoad(t, from)
			if got := reflect.ValueOf(settings(&c)[i].value.field).Elem().String(); got != "/home/ann/fl" {
				t.Errorf("%s by %s: got %q, want /home/ann/fl", s.key, c.setting(s.key).Source, got)
			}
		}
		for _, from := range eachSource(t, s.key, "$HOME/fl") {
			mustFail(t, from, "write the full path")
		}
	}

	for _, from := range eachSource(t, "client.cacert", "~/ca.pem")[1:] {
		if got, want := mustLoad(t, from).ConnectionEnv(), "FENCELOCK_CLIENT_CACERT=/home/ann/ca.pem"; !slices.Contains(got, want) {
			t.Errorf("a child gets %q, want %q", got, want)
		}
	}
	mustFail(t, Sources{Env: []string{"FENCELOCK_CONFIG=~/none.yaml"}}, "/home/ann/none.yaml")
	mustFail(t, Sources{Env: []string{"FENCELOCK_CONFIG=-"}}, "standard input")
}

func TestFileSavedByWindows(t *testing.T) {
	for encoding, saved := range windows.Encodings("client:\n  owner: Zoë\n  ttl: 3s\n") {
		if c := mustLoad(t, Sources{File: file(t, saved)}).Client; c.Owner != "Zoë" || c.TTL != 3*time.Second {
			t.Errorf("%s: got %q and %v, want Zoë and 3s", encoding, c.Owner, c.TTL)
		}
	}
}
