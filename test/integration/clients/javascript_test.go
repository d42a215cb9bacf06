//go:build system

package main

import (
	"path/filepath"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// javaScriptTests is the directory in which "fencelock" is the packed client, and the libraries can be imported.
const javaScriptTests = "../../../client/js/test"

var installJavaScript = sync.OnceValue(tree.InstallJavaScript)

// needJavaScript makes the client available in javaScriptTests.
func needJavaScript(t *testing.T) {
	t.Helper()
	need(t, "npm")
	require.NoError(t, installJavaScript())
}

// The tests of the JavaScript client also check its types.
func TestJavaScript(t *testing.T) {
	t.Parallel()
	needJavaScript(t)

	files, err := filepath.Glob(javaScriptTests + "/*.test.js")
	require.NoError(t, err)
	args := []string{"--test", "--test-concurrency=2"} // the files mostly wait
	for _, file := range files {
		args = append(args, filepath.Base(file))
	}

	runIn(t, javaScriptTests, sharedRig(t).variables(), "node", args...)
}
