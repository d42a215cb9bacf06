//go:build system

package main

import (
	"path/filepath"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/workers"
)

const javaDir = "../../../client/java"

// TestJava runs the tests of all modules with Spring Boot 3.5, and checks the Javadoc. It then tests the same classes with Boot 4, as a
// user would run them.
func TestJava(t *testing.T) {
	t.Parallel()
	needJava(t)

	variables := append([]string{workers.MavenOptions()}, sharedRig(t).variables()...)
	runIn(t, javaDir, variables, "mvn", "--batch-mode", "--no-transfer-progress", "clean", "verify")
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
