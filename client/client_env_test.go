package client_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestConfigFromEnvReadsLikeTheCommandLine(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	t.Setenv("FENCELOCK_CLIENT_ENDPOINTS", "a:1, b:2\r\nc:3,")
	t.Setenv("FENCELOCK_CLIENT_CACERT", "~/ca.pem")
	t.Setenv("FENCELOCK_CLIENT_JWT_FILE", "~/token")
	got := require.Must(client.ConfigFromEnv())(t)
	if !slices.Equal(got.Endpoints, []string{"a:1", "b:2", "c:3"}) ||
		got.TLSFiles.CACert != "/home/ann/ca.pem" || got.JWTFile != "/home/ann/token" {
		t.Errorf("got %+v, want three endpoints, and the files in /home/ann", got)
	}

	t.Setenv("FENCELOCK_TLS_DIR", "$HOME/certs")
	if _, err := client.ConfigFromEnv(); err == nil || !strings.Contains(err.Error(), "FENCELOCK_TLS_DIR: neither variables") {
		t.Errorf("got %v, want a refusal of the variable in the path", err)
	}
}
