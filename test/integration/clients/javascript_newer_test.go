//go:build release

package main

import (
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// newerNode matches the Node.js that test/setup.sh --release installs, which is newer than the default one.
const newerNode = "/opt/fencelock-test/nodejs-*/bin/node"

func TestJavaScriptOnNewerNode(t *testing.T) {
	t.Parallel()

	found, err := filepath.Glob(newerNode)
	require.NoError(t, err)
	if len(found) == 0 {
		skip.Test(t, "there is no %s: run test/setup.sh --release", newerNode)
	}

	testJavaScript(t, found[len(found)-1])
}
