//go:build release

package main

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

// A process with about a quarter of a core takes 100 free locks at once over TLS, each within 20 s. The workers in
// testdata/burst have one command, CALLERS PREFIX, and exit if a call fails. The test is not parallel, because other tests
// would take a part of that quarter.
func TestBurstWithLittleProcessorTime(t *testing.T) {
	c := require.Must(sharedRig(t).startCluster(clusterConfig{Members: 3, Users: true, ClientCerts: true}))(t)
	t.Cleanup(c.close)

	const dir = "testdata/burst/"
	for _, l := range []language{
		{name: "Python", command: []string{python, dir + "burst.py"}, prepare: needPython},
		{name: "JavaScript", command: []string{"node", dir + "burst.mjs"}, prepare: needJavaScript},
		{name: "Java", command: []string{"java", dir + "Burst.java"}, prepare: needJava},
	} {
		t.Run(l.name, func(t *testing.T) {
			w := startWorker(t, l, settings{}, c.HTTP,
				"FENCELOCK_CLIENT_CACERT="+c.CA, "FENCELOCK_CLIENT_CERT="+c.Cert, "FENCELOCK_CLIENT_KEY="+c.Key)
			prefix := "orders/" + l.name + "/"
			w.send("1", prefix)
			w.expect(ok)

			defer throttle(t.Context(), w)()
			w.send("100", prefix)
			w.expect(ok)
		})
	}
}

// throttle lets a worker run for 20 ms in every 100, much as a container's CPU limit does.
func throttle(ctx context.Context, w *worker) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for wait.Sleep(ctx, 20*time.Millisecond) {
			_ = w.process.Signal(syscall.SIGSTOP) // if the worker has exited, the test misses its answer
			wait.Sleep(ctx, 80*time.Millisecond)
			_ = w.process.Signal(syscall.SIGCONT)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
