package clustertest

import (
	"fmt"
	"testing"

	"github.com/fencelock/fencelock/internal/test/port"
)

// FreeAddress returns a loopback address, host:port, that is not in use and that no other
// test gets. Another program may still take it first.
func FreeAddress(t testing.TB) string {
	t.Helper()
	free, err := port.Free()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", free)
}
