//go:build release

package main

import (
	"cmp"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// newerJDKs matches the homes of the JDKs that test/setup.sh --release installs. The variable TEST_JDKS replaces the pattern.
const newerJDKs = "/opt/fencelock-test/openjdk-*/lib/jvm"

// TestJavaOnNewerJDKs also runs the tests of virtual threads, which TestJava cannot.
// Those JDKs bring their own CAs, so behind a proxy with a private CA, run TestJava first to fill Maven's cache.
func TestJavaOnNewerJDKs(t *testing.T) {
	t.Parallel()

	pattern := cmp.Or(os.Getenv("TEST_JDKS"), newerJDKs)
	homes, err := filepath.Glob(pattern)
	require.NoError(t, err)
	if len(homes) == 0 {
		skip.Test(t, "nothing matches %s: run test/setup.sh --release", pattern)
	}

	for _, home := range homes {
		testJava(t, []string{"JAVA_HOME=" + home}, "test")
	}
}
