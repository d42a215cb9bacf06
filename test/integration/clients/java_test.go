package main

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/workers"
)

const (
	javaDir = "../../../client/java"

	// newerJDKs matches the homes of the JDKs that test/setup.sh --release installs. The variable TEST_JDKS replaces the pattern.
	newerJDKs = "/opt/fencelock-test/openjdk-*/lib/jvm"
)

// javaTarget guards Maven's output directories, which are in the checkout.
var javaTarget sync.Mutex

// TestJava runs the tests of all modules, and also checks the format and the Javadoc.
func TestJava(t *testing.T) {
	t.Parallel()
	testJava(t, nil, "verify")
}

// TestJavaOnNewerJDKs also runs the tests of virtual threads, which TestJava cannot.
// Those JDKs bring their own CAs, so behind a proxy with a private CA, run TestJava first to fill Maven's cache.
func TestJavaOnNewerJDKs(t *testing.T) {
	if testing.Short() {
		t.Skip(`repeats the whole suite, so it is a part of "make test-release"`)
	}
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

// testJava runs Maven up to the given phase with Spring Boot 3.5. It then tests the same classes with Boot 4, as a user would run them.
func testJava(t *testing.T, variables []string, phase string) {
	t.Helper()
	needJava(t)
	javaTarget.Lock()
	defer javaTarget.Unlock()

	variables = slices.Concat(variables, sharedRig(t).variables(), []string{workers.MavenOptions()})
	runIn(t, javaDir, variables, "mvn", "--batch-mode", "--no-transfer-progress", "clean", phase)
	runIn(t, javaDir, variables, "mvn", "--batch-mode", "--no-transfer-progress", "-Pboot4", "test")
}

// jar records the result of building the Java client, which happens only once.
var jar struct {
	once sync.Once
	err  error
}

// needJava builds the core module's jar. From then on, every child process has the jar and the module's test classes on its class path.
func needJava(t *testing.T) {
	t.Helper()
	need(t, "javac")
	need(t, "mvn")
	dir := filepath.Join(sharedRig(t).dir, "java")
	jar.once.Do(func() { jar.err = tree.InstallJava(dir) })
	require.NoError(t, jar.err)
}
