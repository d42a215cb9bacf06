package cluster

import (
	"strings"
	"testing"
	"time"
)

// Each invalid configuration is refused with an error that names the problem.
func TestValidate(t *testing.T) {
	three := map[string][]string{"a": {"127.0.0.1:1"}, "b": {"127.0.0.1:2"}, "c": {"127.0.0.1:3"}}
	for _, test := range []struct {
		want string
		cfg  Config
	}{
		{"member name", Config{Name: "a=b"}},
		{"heartbeat", Config{Heartbeat: 1500 * time.Microsecond}},
		{"heartbeat", Config{Heartbeat: -time.Second}},
		{"stop all members", Config{Heartbeat: 2 * time.Millisecond, Election: 20 * time.Millisecond}},
		{"stop all members", Config{Election: 999 * time.Millisecond}},
		{"5 heartbeats", Config{Heartbeat: 201 * time.Millisecond}},
		{"election timeout", Config{Election: time.Minute}},
		{"retention", Config{Retention: time.Millisecond}},
		{"start timeout", Config{StartTimeout: -1}},
		{"quota", Config{Quota: -1}},
		{"max request bytes", Config{MaxRequestBytes: 11 << 20}},
		{"certificate and key", Config{ClientTLS: TLS{CertFile: "c"}}},
		{"need a certificate", Config{PeerTLS: TLS{ClientCertAuth: true}}},
		{"no effect", Config{PeerTLS: TLS{CAFile: "ca"}}},
		{"listen client", Config{ListenClient: []string{"locks.example:2379"}}},
		{"host and a port", Config{ListenClient: []string{"127.0.0.1"}}},
		{"host and a port", Config{ListenPeer: []string{"127.0.0.1:0"}}},
		{"no certificate", Config{ListenPeer: []string{"https://127.0.0.1:2380"}}},
		{"http, but a certificate", Config{ListenClient: []string{"http://127.0.0.1:2379"}, ClientTLS: TLS{CertFile: "c", KeyFile: "k"}}},
		{"scheme", Config{ListenClient: []string{"unix://127.0.0.1:2379"}}},
		{"must contain only", Config{ListenClient: []string{"http://127.0.0.1:2379/path"}}},
		{"no other host can connect", Config{ListenClient: []string{"0.0.0.0:2379"}}},
		{"no other host can connect", Config{ListenPeer: []string{"[::]:2380"}}},
		{"no member \"d\"", Config{Name: "d", InitialCluster: three}},
		{"but advertises", Config{Name: "a", InitialCluster: three, AdvertisePeer: []string{"127.0.0.1:9"}}},
		{"given for", Config{Name: "a", InitialCluster: map[string][]string{"a": {"127.0.0.1:1"}, "b": {"127.0.0.1:1"}}}},
		{"has no address", Config{Name: "a", InitialCluster: map[string][]string{"a": {"127.0.0.1:1"}, "b": nil}}},
	} {
		err := test.cfg.Check()
		if err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v, want an error about %q", test.cfg, err, test.want)
		}
	}
}

// These are the defaults for automatic defragmentation.
func TestDefragDefaults(t *testing.T) {
	got := Config{}.withDefaults()
	if want := (Defrag{Every: time.Hour, Share: .5, Least: 64 << 20}); got.Defrag != want {
		t.Errorf("got %+v, want %+v", got.Defrag, want)
	}
	if off := (Config{Defrag: Defrag{Every: -1}}).withDefaults(); off.Defrag.Every >= 0 {
		t.Errorf("switched off: every %v", off.Defrag.Every)
	}
	if got.ListenMetrics != "" {
		t.Errorf("a library's member listens for metrics on %q, want nowhere", got.ListenMetrics)
	}
}
