//go:build system

package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// testTimeout is how long a test waits for something that must happen.
const testTimeout = time.Minute

// workerVariable makes the test binary the worker of the Go client. Its value is the request timeout in seconds.
const workerVariable = "TEST_WORKER"

var (
	root, _ = filepath.Abs("../../..")
	tree    = workers.Tree(root)
)

// started holds the rig that all tests share. The first test that needs the rig starts it.
var started struct {
	once sync.Once
	rig  *rig
	err  error
}

func TestMain(m *testing.M) {
	if timeout, err := time.ParseDuration(os.Getenv(workerVariable) + "s"); err == nil {
		if err := workers.RunGo(os.Args[1:], timeout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}

	_ = flag.Set("test.parallel", "4") // the three long tests mostly wait; the command line can override this
	m.Run()
	if started.rig != nil {
		started.rig.close()
	}
}

func sharedRig(t *testing.T) *rig {
	t.Helper()
	started.once.Do(func() {
		started.rig, started.err = startRig()
	})
	if errors.Is(started.err, servers.ErrNotInstalled) {
		skip.Test(t, "%v", started.err)
	}
	require.NoError(t, started.err)
	return started.rig
}
