package config

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
)

// All settings are passed on to clients and members.
func TestClientConfig(t *testing.T) {
	c := mustLoad(t, Sources{Env: []string{
		"FENCELOCK_CLIENT_ENDPOINTS=http://a:1,http://b:2", "FENCELOCK_CLIENT_TTL=9s",
		"FENCELOCK_CLIENT_NAMESPACE=n/", "FENCELOCK_CLIENT_OWNER=me",
		"FENCELOCK_CLIENT_USER=u", "FENCELOCK_CLIENT_PASSWORD=p", "FENCELOCK_CLIENT_REQUEST_TIMEOUT=3s",
	}})
	got, err := c.Client.Config()
	if err != nil {
		t.Fatal(err)
	}

	want := client.Config{Endpoints: []string{"http://a:1", "http://b:2"}, TTL: 9 * time.Second, Namespace: "n/", Owner: "me",
		Username: "u", Password: "p", RequestTimeout: 3 * time.Second}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestMemberConfig(t *testing.T) {
	c := mustLoad(t, Sources{Env: []string{
		"FENCELOCK_SERVER_NAME=n", "FENCELOCK_SERVER_DATA_DIR=/d", "FENCELOCK_SERVER_LISTEN_CLIENT=127.0.0.1:1",
		"FENCELOCK_SERVER_LISTEN_PEER=127.0.0.1:2",
		"FENCELOCK_SERVER_ADVERTISE_CLIENT=a:1", "FENCELOCK_SERVER_ADVERTISE_PEER=a:2", "FENCELOCK_SERVER_HEARTBEAT=50ms",
		"FENCELOCK_SERVER_ELECTION=2s",
		"FENCELOCK_SERVER_QUOTA=1GiB", "FENCELOCK_SERVER_LISTEN_METRICS=127.0.0.1:3", "FENCELOCK_SERVER_DEFRAG=3h",
		"FENCELOCK_SERVER_RETENTION=7m", "FENCELOCK_SERVER_HISTORY_AGE=48h", "FENCELOCK_SERVER_HISTORY_SIZE=5MiB",
		"FENCELOCK_SERVER_START_TIMEOUT=5m",
		"FENCELOCK_SERVER_TOKEN_FLOOR=9007",
		"FENCELOCK_SERVER_AUTH_JWT_KEY=jk", "FENCELOCK_SERVER_AUTH_JWT_PUB_KEY=jp", "FENCELOCK_SERVER_AUTH_JWT_TTL=7s",
		"FENCELOCK_SERVER_CLIENT_CERT=cc", "FENCELOCK_SERVER_CLIENT_KEY=ck", "FENCELOCK_SERVER_CLIENT_CACERT=ca",
		"FENCELOCK_SERVER_CLIENT_CERT_AUTH=true",
		"FENCELOCK_SERVER_PEER_CERT=pc", "FENCELOCK_SERVER_PEER_KEY=pk", "FENCELOCK_SERVER_PEER_CACERT=pa",
		"FENCELOCK_SERVER_PEER_CERT_AUTH=true",
	}})
	got, err := c.Server.Member(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	want := cluster.Config{
		Name: "n", DataDir: "/d", ListenClient: []string{"127.0.0.1:1"}, ListenPeer: []string{"127.0.0.1:2"},
		AdvertiseClient: []string{"a:1"}, AdvertisePeer: []string{"a:2"}, Heartbeat: 50 * time.Millisecond, Election: 2 * time.Second,
		Quota: 1 << 30, Retention: 7 * time.Minute, TokenFloor: 9007, ListenMetrics: "127.0.0.1:3",
		Defrag: cluster.Defrag{Every: 3 * time.Hour}, StartTimeout: 5 * time.Minute,
		History:    cluster.History{Age: 48 * time.Hour, Size: 5 << 20},
		ClientTLS:  cluster.TLS{CertFile: "cc", KeyFile: "ck", CAFile: "ca", ClientCertAuth: true},
		AuthTokens: cluster.AuthTokens{KeyFile: "jk", PublicKeyFile: "jp", TTL: 7 * time.Second},
		PeerTLS:    cluster.TLS{CertFile: "pc", KeyFile: "pk", CAFile: "pa", ClientCertAuth: true},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Settings that contradict each other are refused before any request is sent.
func TestSettingsTogether(t *testing.T) {
	for env, want := range map[string]string{
		"CLIENT_USER=u":                                                "set FENCELOCK_CLIENT_PASSWORD",
		"CLIENT_PASSWORD=p":                                            "a password is set without a user",
		"CLIENT_CERT=x":                                                "--cert and --key must be given together",
		"CLIENT_CACERT=/none":                                          "read CA: open /none",
		"CLIENT_CACERT=server_test.go":                                 "no certificate in server_test.go",
		"CLIENT_CACERT=x CLIENT_ENDPOINTS=http://a:1":                  "http, but TLS files are given",
		"CLIENT_ENDPOINTS=http://a:1,https://b:1":                      "one uses TLS and the other does not",
		"CLIENT_ENDPOINTS=a:1,https://b:1":                             "one uses TLS and the other does not",
		"SERVER_CLIENT_CERT=x":                                         "must be given together (--client-cert, --client-key)",
		"SERVER_PEER_CERT=x SERVER_PEER_KEY=y":                         "(--peer-cacert)",
		"SERVER_PEER_CACERT=x":                                         "(--peer-cert) has no effect",
		"SERVER_PEER_CERT=x SERVER_PEER_KEY=y SERVER_PEER_CERT_AUTH=1": "a key and a CA (--peer-cacert)",
		"SERVER_AUTH_JWT_PUB_KEY=x":                                    "the private key (--auth-jwt-key)",
		"SERVER_RETENTION=10ms":                                        "must be at least 1s",
		"SERVER_HEARTBEAT=1us":                                         "must be whole milliseconds",
		"SERVER_NAME=a,b":                                              "must not be empty or contain",
		"SERVER_TOKEN_FLOOR=4503599627370497":                          "between 1 and 4503599627370496",
		"SERVER_AUTH_JWT_KEY=x SERVER_AUTH_JWT_TTL=1500ms":             "want whole seconds",
		"SERVER_HEARTBEAT=1s SERVER_ELECTION=2s":                       "between 5 heartbeats",
	} {
		var list []string
		for assignment := range strings.FieldsSeq(env) {
			list = append(list, prefix+assignment)
		}
		c := mustLoad(t, Sources{Env: list})

		_, err := c.Client.Config()
		if strings.HasPrefix(env, "SERVER") {
			_, err = c.Server.Member(context.Background())
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", env, err, want)
		}
	}
}

// The default address for health and metrics is optional, and can be disabled.
func TestListenMetrics(t *testing.T) {
	for given, want := range map[string]cluster.Config{
		"":            {ListenMetrics: "127.0.0.1:2381", MetricsOptional: true},
		"off":         {},
		"0.0.0.0:999": {ListenMetrics: "0.0.0.0:999"},
	} {
		var env []string
		if given != "" {
			env = []string{"FENCELOCK_SERVER_LISTEN_METRICS=" + given, "FENCELOCK_SERVER_DEFRAG=off"}
		}
		c := mustLoad(t, Sources{Env: env})

		got, err := c.Server.Member(context.Background())
		if err != nil || got.ListenMetrics != want.ListenMetrics || got.MetricsOptional != want.MetricsOptional {
			t.Errorf("%q: %+v, %v; want %q, optional %v", given, got, err, want.ListenMetrics, want.MetricsOptional)
		}
		if off := got.Defrag.Every < 0; off != (given != "") {
			t.Errorf("%q: defragmentation every %v", given, got.Defrag.Every)
		}
	}

	for _, bad := range []string{"127.0.0.1", "http://a:1", ":2381", "a:1/x"} {
		if _, err := Load(Sources{Env: []string{"FENCELOCK_SERVER_LISTEN_METRICS=" + bad}}); err == nil {
			t.Errorf("listen-metrics %q: got no error, want one", bad)
		}
	}
}

// joiningHost returns a host that reaches the cluster from 10.0.0.4.
func joiningHost() host {
	h := thisHost()
	h.addresses = func() (ownAddresses, error) { return ownAddresses{netip.MustParseAddr("10.0.0.4")}, nil }
	h.source = func(_ context.Context, to string) (string, error) {
		if !strings.HasPrefix(to, "10.0.0.") {
			return "", errors.New("no route to " + to)
		}
		return "10.0.0.4", nil
	}
	return h
}

// A member that joins has an address that others can connect to, and a name.
func TestJoinAddresses(t *testing.T) {
	for _, test := range []struct {
		env                                          string
		name, listenPeer, advertisePeer, listenOther string
	}{
		{"", "10.0.0.4:2380", "10.0.0.4:2380", "10.0.0.4:2380", "10.0.0.4:2379"},
		{"NAME=n", "n", "10.0.0.4:2380", "10.0.0.4:2380", "10.0.0.4:2379"},
		{"LISTEN_PEER=0.0.0.0:9000", "10.0.0.4:9000", "0.0.0.0:9000", "10.0.0.4:9000", "10.0.0.4:2379"},
		{"LISTEN_PEER=10.0.0.4:9000", "10.0.0.4:9000", "10.0.0.4:9000", "10.0.0.4:9000", "10.0.0.4:2379"},
		{"ADVERTISE_PEER=http://10.0.0.4:9000", "10.0.0.4:9000", "10.0.0.4:9000", "http://10.0.0.4:9000", "10.0.0.4:2379"},
	} {
		c := mustLoad(t, Sources{Env: []string{"FENCELOCK_SERVER_JOIN=10.0.0.1:2379", "FENCELOCK_SERVER_" + test.env}})
		got, err := c.Server.member(context.Background(), joiningHost())
		if err != nil {
			t.Errorf("%s: %v", test.env, err)
			continue
		}

		have := []string{got.Name, got.ListenPeer[0], got.AdvertisePeer[0], got.ListenClient[0]}
		if want := []string{test.name, test.listenPeer, test.advertisePeer, test.listenOther}; !reflect.DeepEqual(have, want) {
			t.Errorf("%q: got name, peer addresses and client address %q, want %q", test.env, have, want)
		}
	}
}

func TestJoinSettings(t *testing.T) {
	for env, want := range map[string]string{
		"PEERS=a:1":              "--join and --peers are mutually exclusive",
		"TOKEN_FLOOR=5":          "--token-floor is for a new cluster",
		"JOIN=nowhere.test:1":    "pass --advertise-peer",
		"LISTEN_PEER=10.9.9.9:1": "10.9.9.9 is not an address of this host",
	} {
		from := []string{"FENCELOCK_SERVER_JOIN=10.0.0.1:2379", "FENCELOCK_SERVER_" + env}
		c := mustLoad(t, Sources{Env: from})
		if _, err := c.Server.member(context.Background(), joiningHost()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", env, err, want)
		}
	}
}

// If a member listens on all interfaces, its health is queried on loopback.
func TestHealthAddress(t *testing.T) {
	for listen, want := range map[string]string{
		"":             "127.0.0.1:2381",
		"off":          "",
		"0.0.0.0:9":    "127.0.0.1:9",
		"[::]:9":       "[::1]:9",
		"10.1.2.3:9":   "10.1.2.3:9",
		"m1.example:9": "m1.example:9",
	} {
		if got := (Server{ListenMetrics: listen}).HealthAddress(); got != want {
			t.Errorf("%q: got %q, want %q", listen, got, want)
		}
	}
}
