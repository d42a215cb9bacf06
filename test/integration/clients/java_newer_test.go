//go:build release

package main

import (
	"cmp"
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// newerJDKs matches the homes of the JDKs that test/setup.sh --release installs. The variable TEST_JDKS replaces the pattern.
const newerJDKs = "/opt/fencelock-test/openjdk-*/lib/jvm"

// systemCAs is the trust store of Debian's JDKs. The newer JDKs bring their own, which lacks the private CA of a proxy.
const systemCAs = "/etc/ssl/certs/java/cacerts"

// TestJavaOnNewerJDKs also runs the tests of virtual threads, which TestJava cannot.
func TestJavaOnNewerJDKs(t *testing.T) {
	t.Parallel()

	pattern := cmp.Or(os.Getenv("TEST_JDKS"), newerJDKs)
	homes, err := filepath.Glob(pattern)
	require.NoError(t, err)
	if len(homes) == 0 {
		skip.Test(t, "nothing matches %s: run test/setup.sh --release", pattern)
	}

	options := workers.MavenOptions()
	if _, err := os.Stat(systemCAs); err == nil {
		options += " -Djavax.net.ssl.trustStore=" + systemCAs
	}
	for _, home := range homes {
		testJava(t, []string{"JAVA_HOME=" + home, options}, "test")
	}
}
