// Command fencelock takes locks, runs commands under them, reads and writes what
// they guard, and runs the members of the cluster that keeps them. See
// "fencelock help".
package main

import (
	"context"
	"io"
	"log"
	"os"
	"runtime"
	"runtime/debug"

	"google.golang.org/grpc/grpclog"

	"github.com/fencelock/fencelock/cmd/internal/cli"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
)

func main() {
	// etcd links the heap profiler, whose table of call stacks keeps growing and is
	// never freed. Nothing here serves a profile.
	runtime.MemProfileRate = 0

	os.Exit(cli.Main(context.Background(), app.Process{
		Args:   os.Args[1:],
		Env:    os.Environ(),
		Stdin:  os.Stdin,
		Stdout: os.Stdout,
		Stderr: os.Stderr,

		RedirectLogs: redirectLogs,
		SetGCPercent: debug.SetGCPercent,
	}))
}

// redirectLogs covers the standard log, which net/http and log/slog use by default, and gRPC's errors.
func redirectLogs(to io.Writer) {
	log.SetOutput(to)
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, to))
}
