// Package skip skips tests that a machine cannot run. "make test" prints the reasons at the end, so each reason is
// one short line that also says how to fix the problem.
package skip

import (
	"os"
	"testing"
)

// Test skips t with a Printf-style reason. In CI, which has everything that tests need, a skip would go
// unnoticed. So Test fails t instead if TEST_STRICT=true is set.
func Test(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("TEST_STRICT") == "true" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}

// UnlessRoot calls [Test] unless t runs as root, and logs what the test needs root for. The test's file needs the
// build tag "system", because CI runs the earlier sets as an ordinary user.
func UnlessRoot(t testing.TB, action string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Log("this test", action)
		Test(t, "needs root on Linux: make test-system, as root")
	}
}
