// Package locktest contains the helpers shared by the tests of client and its subpackages.
package locktest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
)

// NewClient returns a client that is closed when the test ends. With TEST_SECURED=true it is the user of package
// testbed, unless cfg has TLS settings of its own.
func NewClient(t testing.TB, cfg client.Config) *client.Client {
	t.Helper()
	if cfg.TLS == nil && cfg.TLSFiles == (client.TLSFiles{}) {
		cfg.TLS = testbed.UserTLS(t)
	}

	c, err := client.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// NewSession opens a session, for tests that need to know its lease.
func NewSession(t testing.TB, c *client.Client, ttl time.Duration) *client.Session {
	t.Helper()
	s, err := c.NewSession(t.Context(), ttl)
	require.NoError(t, err)
	return s
}

// Locker is a client or a session.
type Locker interface {
	Lock(ctx context.Context, name string) (*client.Lock, error)
}

// MustLock takes a lock that is free, or will be soon.
func MustLock(t testing.TB, c Locker, name string) *client.Lock {
	t.Helper()
	l, err := c.Lock(Bounded(t), name)
	require.NoError(t, err)
	return l
}

// MustUnlock releases a lock of any kind.
func MustUnlock(t testing.TB, h interface{ Unlock(context.Context) error }) {
	t.Helper()
	require.NoError(t, h.Unlock(context.Background()))
}

// WantError checks that an error matches each of the wanted errors.
func WantError(t testing.TB, what string, got error, want ...error) {
	t.Helper()
	for _, err := range want {
		if !errors.Is(got, err) {
			t.Errorf("%s: got error %v, want one that is %v", what, got, err)
		}
	}
}
