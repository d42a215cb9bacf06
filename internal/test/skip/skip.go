// Package skip skips tests that a machine cannot run. In CI, which has everything they
// need, such tests fail instead, because a skip would go unnoticed.
package skip

import (
	"os"
	"testing"
)

// Test skips t with a Printf-style reason. It fails t instead if CI=true is set.
func Test(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}
