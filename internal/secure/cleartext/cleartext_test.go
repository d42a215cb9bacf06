package cleartext_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/secure/cleartext"
)

// TestMain sets a proxy before net/http reads the variables, which it does only once. Nothing here connects.
func TestMain(m *testing.M) {
	if err := errors.Join(os.Setenv("HTTPS_PROXY", "127.0.0.1:1"), os.Setenv("NO_PROXY", "0.0.0.0")); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

func TestCheck(t *testing.T) {
	for _, tt := range []struct {
		endpoints string
		hasTLS    bool
		refused   string // the endpoint that the error names
	}{
		{endpoints: ""},
		{endpoints: "127.0.0.1:2379 127.1.2.3:1 localhost:2379 [::1]:2379 [::ffff:127.0.0.1]:2379"},
		{endpoints: "unix:///run/etcd.sock unix:etcd:1"},
		{endpoints: "0.0.0.0:2379"},
		{endpoints: "http://a.example:2379 127.0.0.1:2379"},
		{endpoints: "https://a.example:2379 b.example:2379"},
		{endpoints: "a.example:2379", hasTLS: true},
		{endpoints: "http://a.example:2379", hasTLS: true},

		{endpoints: "a.example:2379", refused: "a.example:2379"},
		{endpoints: "http:2379", refused: "http:2379"},
		{endpoints: "127.0.0.1:2379 192.0.2.1:2379", refused: "192.0.2.1:2379"},
		{endpoints: "[2001:db8::1]:2379", refused: "[2001:db8::1]:2379"},
		{endpoints: "127.0.0.1.example:2379", refused: "127.0.0.1.example:2379"},
		{endpoints: "localhost.example:2379", refused: "localhost.example:2379"},
		{endpoints: "dns:///a.example:2379", refused: "dns:///a.example:2379"},
		{endpoints: "[::]:2379", refused: "[::]:2379"}, // through the proxy
		{endpoints: "http://a.example:2379 b.example:2379", refused: "b.example:2379"},
		{endpoints: "127.0.0.1:2379 https://b.example:2379", refused: "https://b.example:2379"},
		{endpoints: "http://a.example:2379 b.example:2379", hasTLS: true, refused: "b.example:2379"},
	} {
		err := cleartext.Check(strings.Fields(tt.endpoints), tt.hasTLS)
		if tt.refused == "" && err != nil {
			t.Errorf("Check(%q, %v) = %v, want nil", tt.endpoints, tt.hasTLS, err)
		}
		if tt.refused != "" && (!errors.Is(err, cleartext.ErrRefused) || !strings.Contains(err.Error(), " to "+tt.refused)) {
			t.Errorf("Check(%q, %v) = %v, want a refusal of %s", tt.endpoints, tt.hasTLS, err, tt.refused)
		}
	}
}
