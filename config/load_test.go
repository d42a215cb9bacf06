package config

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

// sample returns a value that s accepts and that is not its default.
func sample(t *testing.T, s setting) string {
	t.Helper()
	switch kind := s.value.kind; kind {
	case "string":
		return "sample"
	case kindBool:
		return "true"
	case kindList:
		if s.key == "server.http-hosts" || s.key == "server.auth-admins" {
			return "a.example,b.example"
		}
		return "10.0.0.7:17,https://b.example:18"
	case "duration":
		return "7s"
	case "size":
		return "3GiB"
	case "N":
		return "5000"
	default: // one of several choices; the default is the first
		return kind[strings.LastIndex(kind, "|")+1:]
	}
}

func allSettings() []setting { return settings(new(Config)) }

// allFlags returns a set of all flags.
func allFlags() *pflag.FlagSet {
	var keys []string
	for _, s := range allSettings() {
		keys = append(keys, s.key)
	}
	flags := pflag.NewFlagSet("all", pflag.ContinueOnError)
	AddFlags(flags, keys...)
	return flags
}

// inFile writes a file that sets one key, and returns its path.
func inFile(t *testing.T, key, value string) string {
	t.Helper()
	section, name, found := strings.Cut(key, ".")
	if !found {
		return file(t, key+": "+value+"\n")
	}
	return file(t, section+":\n  "+name+": "+value+"\n")
}

func file(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "fencelock.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func mustLoad(t *testing.T, from Sources) Config {
	t.Helper()
	c, err := Load(from)
	if err != nil {
		t.Fatalf("Load: %v", err)
	}
	return c
}

func TestOrder(t *testing.T) {
	flags := allFlags()
	if err := flags.Parse([]string{"--ttl", "4s"}); err != nil {
		t.Fatal(err)
	}
	path := file(t, "client:\n  ttl: 2s\n  owner: file\n  namespace: file/\n")

	c := mustLoad(t, Sources{Flags: flags, File: path,
		Env: []string{"FENCELOCK_CLIENT_TTL=3s", "FENCELOCK_CLIENT_OWNER=environment"}})
	if c.Client.TTL != 4*time.Second || c.Client.Owner != "environment" || c.Client.Namespace != "file/" {
		t.Errorf("TTL %v, owner %q, namespace %q; want 4s by flag, by environment, by file",
			c.Client.TTL, c.Client.Owner, c.Client.Namespace)
	}
}

// A file that is given explicitly takes precedence over FENCELOCK_CONFIG.
func TestFileByVariable(t *testing.T) {
	one, two := inFile(t, "client.owner", "one"), inFile(t, "client.owner", "two")
	c := mustLoad(t, Sources{Env: []string{"FENCELOCK_CONFIG=" + one}})
	if c.Client.Owner != "one" {
		t.Errorf("owner %q, want that of FENCELOCK_CONFIG", c.Client.Owner)
	}
	c = mustLoad(t, Sources{Env: []string{"FENCELOCK_CONFIG=" + one}, File: two})
	if c.Client.Owner != "two" {
		t.Errorf("owner %q, want that of the file given", c.Client.Owner)
	}
}

// The variables that "fencelock lock" and Kubernetes set must not be read as settings.
func TestNamesThatAreNoSettings(t *testing.T) {
	taken := []string{"FENCELOCK_LOCK", "FENCELOCK_TOKEN", "FENCELOCK_SEQUENCER", "FENCELOCK_SEQUENCERS", "FENCELOCK_TICK",
		"FENCELOCK_CONFIG", "FENCELOCK_PORT", "FENCELOCK_SERVICE_HOST", "FENCELOCK_SERVER_PORT", "FENCELOCK_CLIENT_PORT"}
	var env []string
	for _, name := range taken {
		if name != FileVariable {
			env = append(env, name+"=tcp://10.0.0.1:2379")
		}
	}

	for _, s := range allSettings() {
		if slices.Contains(taken, s.variable()) {
			t.Errorf("%s is read from %s", s.key, s.variable())
		}
		if slices.Contains([]string{"lock", "token", "sequencer"}, s.name()) {
			t.Errorf("%s has the flag %s", s.key, s.flag())
		}
	}

	mustLoad(t, Sources{Env: env})
}

func TestNamesAreDistinct(t *testing.T) {
	seen := map[string]string{}
	for _, s := range allSettings() {
		names := []string{s.key, s.variable(), "--" + s.name()}
		for _, name := range names {
			if other, ok := seen[name]; ok {
				t.Errorf("%s names %s and %s", name, other, s.key)
			}
			seen[name] = s.key
		}
	}
}

func mustFail(t *testing.T, from Sources, want ...string) {
	t.Helper()
	_, err := Load(from)
	if err == nil {
		t.Fatalf("Load succeeded, want an error with %q", want)
	}
	for _, part := range want {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("error %q does not contain %q", err, part)
		}
	}
}

// Invalid values of each type are refused in each place. The error names the place and
// the reason.
func TestBadValues(t *testing.T) {
	tests := []struct{ key, value, reason string }{
		{"client.ttl", "abc", "want a number with a unit"},
		{"client.ttl", "0", "want at least 1s"},
		{"client.ttl", "-1", "want a number with a unit"},
		{"client.ttl", "-1s", "want at least 1s"},
		{"client.ttl", "1ms", "want at least 1s"},
		{"client.ttl", "15", "want a number with a unit"},
		{"client.request-timeout", "0s", "want at least 1ms"},
		{"client.namespace", "a//b", "a segment between"},
		{"client.endpoints", "localhost", "want a host and a port"},
		{"client.endpoints", "a:1,,b:2", "want a host and a port"},
		{"client.endpoints", "a:1b:2", "want a comma"},
		{"client.endpoints", "a:1;b:2", "want a comma"},
		{"server.http-hosts", "a;b", "want a comma"},
		{"client.endpoints", "a:99999", "want"},
		{"client.endpoints", "ftp://a:1", "want http or https"},
		{"client.endpoints", "http://a:1/x", "nothing more"},
		{"client.user", "me:secret", "FENCELOCK_CLIENT_PASSWORD"},
		{"output", "xml", "want one of table, json, yaml"},
		{"server.quota", "lots", "want a number of bytes"},
		{"server.quota", "0", "want a number of bytes"},
		{"server.quota", "99999999999GiB", "want a number of bytes"},
		{"server.retention", "0s", "want a duration greater than zero"},
		{"server.token-floor", "0", "want a number greater than zero"},
		{"server.token-floor", "-1", "want a number"},
		{"server.token-floor", "tomorrow", "want a number"},
		{"server.defrag", "1s", "want at least 1m0s, or off"},
		{"server.listen-http", "http://a:1", "want only host:port"},
		{"server.http-hosts", "a:1", "want only a host name"},
		{"client.ttl", "999999h", "want at most"},
		{"server.heartbeat", "-1s", "want a duration greater than zero"},
		{"server.log-level", "loud", "want one of"},
		{"server.client-cert-auth", "perhaps", "want"},
		{"server.peers", "a", "want a host and a port"},
	}
	for _, test := range tests {
		t.Run(test.key+"="+test.value, func(t *testing.T) {
			s := find(t, test.key)
			mustFail(t, Sources{Env: []string{s.variable() + "=" + test.value}}, s.variable(), test.value, test.reason)

			path := inFile(t, test.key, "'"+test.value+"'")
			mustFail(t, Sources{File: path}, path, test.key, test.value, test.reason)

			flags := allFlags()
			err := flags.Parse([]string{s.flag() + "=" + test.value})
			switch {
			case err == nil:
				mustFail(t, Sources{Flags: flags}, s.flag(), test.value, test.reason)
			case s.value.kind != kindBool: // pflag parses those itself
				t.Errorf("parse %s: %v", s.flag(), err)
			}
		})
	}
}

func find(t *testing.T, key string) setting {
	t.Helper()
	for _, s := range allSettings() {
		if s.key == key {
			return s
		}
	}
	t.Fatalf("no setting %s", key)
	return setting{}
}

func TestFiles(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "none.yaml")
	mustFail(t, Sources{File: missing}, missing, "no such file")
	mustFail(t, Sources{Env: []string{"FENCELOCK_CONFIG=" + missing}}, missing, "no such file")
	mustFail(t, Sources{File: t.TempDir()}, "read configuration")

	for _, content := range []string{"", "client:\nserver:\n", "# nothing\n", "client:\n  ttl:\n"} {
		c := mustLoad(t, Sources{File: file(t, content)})
		if got := c.setting("client.ttl").Source; got != fromDefault {
			t.Errorf("file %q: source of client.ttl = %v, want the default", content, got)
		}
	}
	if c := mustLoad(t, Sources{File: file(t, "client.ttl: 3s\n")}); c.Client.TTL != 3*time.Second {
		t.Errorf("TTL %v by a key with its section, want 3s", c.Client.TTL)
	}

	c := mustLoad(t, Sources{File: file(t, "client:\n  endpoints:\n  - a:1\n  - b:2\nserver:\n  quota: 4096\n  client-cert-auth: true\n")})
	if got := c.Client.Endpoints; len(got) != 2 || got[0] != "a:1" || got[1] != "b:2" {
		t.Errorf("endpoints %q, want a:1 and b:2", got)
	}
	if c.Server.Quota != 4096 || !c.Server.ClientTLS.ClientCertAuth {
		t.Errorf("quota %d, cert-auth %v; want 4096, true", c.Server.Quota, c.Server.ClientTLS.ClientCertAuth)
	}
}

func TestCheck(t *testing.T) {
	if err := mustLoad(t, Sources{}).Check(); err != nil {
		t.Errorf("the defaults: %v", err)
	}

	c := mustLoad(t, Sources{File: file(t, "client: {user: u}\nserver: {heartbeat: 1s, client-key: k, peers: [a:1, a:1]}\n")})
	err := c.Check()
	for _, want := range []string{"no password", "between 5 heartbeats", "peers: "} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to contain %q", err, want)
		}
	}
}

// Each setting reaches its field from each source.
func TestEachSettingFromEachSource(t *testing.T) {
	defaults := mustLoad(t, Sources{})
	for i, s := range allSettings() {
		t.Run(s.key, func(t *testing.T) {
			text := sample(t, s)
			path := inFile(t, s.key, text)
			sources := map[string]Sources{
				fromFile:        {File: path},
				fromEnvironment: {Env: []string{s.variable() + "=" + text}},
			}
			if !s.secret {
				flags := allFlags()
				if err := flags.Parse([]string{s.flag() + "=" + text}); err != nil {
					t.Fatal(err)
				}
				sources[fromFlag] = Sources{Flags: flags}
			}

			names := map[string]string{fromFile: path, fromEnvironment: s.variable(), fromFlag: s.flag()}
			for source, from := range sources {
				c := mustLoad(t, from)
				want := Setting{Key: s.key, Value: text, Source: source, From: names[source], Variable: s.variable(), Flag: s.flag()}
				if s.secret {
					want.Value = "(hidden)"
				}
				if got := c.setting(s.key); got != want {
					t.Errorf("got %+v, want %+v", got, want)
				}
				if reflect.DeepEqual(settings(&c)[i].value.field, settings(&defaults)[i].value.field) {
					t.Errorf("%s: the field has its default, want %s", source, text)
				}
			}
		})
	}
}

func TestDefaults(t *testing.T) {
	c := mustLoad(t, Sources{Flags: allFlags(), Env: []string{"FENCELOCK_CLIENT_TTL="}})
	for _, s := range allSettings() {
		if got := c.setting(s.key); got.Value != s.def || got.Source != fromDefault || got.From != "" {
			t.Errorf("got %+v, want the default %q", got, s.def)
		}
	}
	if c.Client.TTL != 15*time.Second || c.Server.Quota != 2<<30 || c.Server.Defrag != time.Hour {
		t.Errorf("TTL %v, quota %d, defrag %v; want 15s, 2GiB, 1h", c.Client.TTL, c.Server.Quota, c.Server.Defrag)
	}
}

// viper prefers dotted keys to nested ones, which must not let a file win over the environment.
func TestEnvironmentOverridesADottedKey(t *testing.T) {
	c := mustLoad(t, Sources{File: file(t, "client.ttl: 3s\n"), Env: []string{"FENCELOCK_CLIENT_TTL=4s"}})
	if c.Client.TTL != 4*time.Second {
		t.Errorf("TTL %v, want 4s", c.Client.TTL)
	}
}

func TestListFlagMayBeRepeated(t *testing.T) {
	flags := allFlags()
	if err := flags.Parse([]string{"--endpoints", "a:1, b:2", "--endpoints", "c:3"}); err != nil {
		t.Fatal(err)
	}
	got := mustLoad(t, Sources{Flags: flags}).Client.Endpoints
	if want := []string{"a:1", "b:2", "c:3"}; !slices.Equal(got, want) {
		t.Errorf("endpoints %q, want %q", got, want)
	}
}

func TestPasswordsAreSecret(t *testing.T) {
	for _, s := range allSettings() {
		if strings.Contains(s.key, "password") && (!s.secret || allFlags().Lookup(s.name()) != nil) {
			t.Errorf("%s is not secret, or has a flag", s.key)
		}
	}
	_, err := Load(Sources{File: file(t, "client: {password: [4711.25]}")})
	if err == nil || strings.Contains(err.Error(), "4711.25") {
		t.Errorf("got %v, want an error without the password", err)
	}
}

// No part of a file is ignored or reinterpreted.
func TestBadFiles(t *testing.T) {
	for content, want := range map[string]string{
		"client:\n  ttl: 15\n":                     "want a number with a unit",
		"client:\n  request-timeout: 5000000\n":    "want a number with a unit",
		"client:\n  owner: [a]\n":                  "put it in quotes",
		"client:\n  endpoints: [a:1, 2]\n":         "want a host and a port",
		"server:\n  quota: 1.5\n":                  "want a number of bytes",
		"server:\n  client-cert-auth: \"maybe\"\n": "want true or false",

		"client: 5\n":                       "unknown key client",
		"endpoints: a:1\n":                  "unknown key endpoints",
		"clients:\n  ttl: 3s\n":             "unknown key clients.ttl",
		"client:\n  endpoint: a:1\n":        `unknown key client.endpoint; "fencelock config show" lists the keys`,
		"client:\n  endpoints: {a: 1}\n":    "unknown key client.endpoints.a",
		"client:\n  ttl:\n    seconds: 3\n": "unknown key client.ttl.seconds",

		"- a\n- b\n":                      "line 1: cannot unmarshal",
		"client:\n\tttl: 5s\n":            "line 2: found character",
		"client:\n  ttl: a: b\n":          "line 2: mapping values are not allowed",
		"client:\n  ttl: 3s\n  ttl: 4s\n": `line 3: mapping key "ttl" already defined`,
		"---\nclient: {}\n---\nfoo: 1\n":  "more than one YAML document",

		"---\n# a header\n---\nserver:\n  auth-admins: [a]\n": `remove the "---" before line 4`,
		"client: {}\n...\nserver:\n  auth-admins: [a]\n":      "goes on after its first YAML document",
		"Server:\n  name: a\nserver:\n  quota: 1GiB\n":        "the key server is given twice",
		"client.ttl: 3s\nclient:\n  ttl: 4s\n":                "the key client.ttl is given twice",
	} {
		path := file(t, content)
		mustFail(t, Sources{File: path}, path, want)
	}

	mustFail(t, Sources{File: file(t, strings.Repeat("# a comment\n", maxFileSize/12+1))}, "larger than")
}

func TestAllMistakesAreReported(t *testing.T) {
	path := file(t, "# of this host\n---\nclient:\n  ttl: 1ms\n  colour: red\nserver:\n  Quota: lots\n  b: 2\n")
	mustFail(t, Sources{File: path, Env: []string{"FENCELOCK_OUTPUT=xml"}},
		path+`: client.ttl "1ms"`, path+": unknown key client.colour", path+": unknown key server.b",
		path+`: server.quota "lots"`, `FENCELOCK_OUTPUT "xml"`)
}
