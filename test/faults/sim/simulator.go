package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/fencelock/fencelock/test/faults/sim/patch"
	"github.com/fencelock/fencelock/test/faults/sim/record"
)

// A seed usually needs a few seconds, unless a loop never waits, or a goroutine waits for something
// outside the bubble. Either stops the virtual clock.
const (
	cpuTimeout  = 5 * time.Minute // limits processor time, so that a busy machine does not fail a seed
	hangTimeout = time.Hour       // limits real time
)

// simulator is the program of package storm, built from the current source.
type simulator struct {
	dir     string
	program string
	overlay string // the extra overlay that it was built with, if any
	marks   []patch.Mark
}

// build builds the simulator. The first build recompiles every package, which takes a few minutes.
func build(ctx context.Context, extraOverlay string) (*simulator, error) {
	root, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	marks, err := patch.FindMarks(root)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "sim")
	if err != nil {
		return nil, err
	}

	s := &simulator{dir: dir, program: filepath.Join(dir, "storm"), overlay: extraOverlay, marks: marks}
	overlay, err := patch.Write(ctx, root, dir, extraOverlay, patch.Probes{Knobs: knobs(), Marks: marks})
	if err != nil {
		s.close()
		return nil, err
	}

	cmd := exec.CommandContext(ctx, "go", "build", "-tags=sim", "-overlay="+overlay, "-ldflags=-s -w", "-buildvcs=false",
		"-o", s.program, "./test/faults/sim/storm")
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOGC=400")
	if out, err := cmd.CombinedOutput(); err != nil {
		s.close()
		return nil, fmt.Errorf("build: %w\n%s", err, out)
	}
	return s, nil
}

func (s *simulator) close() { _ = os.RemoveAll(s.dir) }

// crash finds the reason in the output of a Go program that has crashed.
var crash = regexp.MustCompile(`(?m)^(panic|fatal error|SIGQUIT): .*`)

// run runs one seed in a process of its own, and checks the result. What that process writes to its
// standard error goes to out, which may be nil.
func (s *simulator) run(ctx context.Context, t trial, out io.Writer) (verdict, error) {
	dir, err := dataDir()
	if err != nil {
		return verdict{}, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, s.program, append([]string{"-seed", fmt.Sprint(t.seed)}, t.flags...)...)
	cmd.Dir = dir
	cmd.Env = []string{
		"GOMAXPROCS=1",
		"GRPC_GO_EXPERIMENTAL_HTTP_FRAMER_READ_BUFFER_POOLING=false", // otherwise gRPC reads from the unused sockets
	}
	chosen := chooseKnobs(t)
	for _, setting := range chosen {
		cmd.Env = append(cmd.Env, setting.environment())
	}

	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // prints the stacks
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if out != nil {
		cmd.Stderr = io.MultiWriter(out, &stderr)
	}

	if err := cmd.Start(); err != nil {
		return verdict{}, err
	}
	go cancelAfter(ctx, cmd.Process.Pid, cpuTimeout, cancel)
	if err := cmd.Wait(); err != nil {
		return verdict{}, fmt.Errorf("[no process crashes] %w: %s", err, crash.Find(stderr.Bytes()))
	}

	var run record.Run
	if err := json.Unmarshal(stdout.Bytes(), &run); err != nil {
		return verdict{}, err
	}
	v, err := checkRun(run, dir)
	v.knobs = chosen
	return v, err
}

// cancelAfter calls cancel when a process has used an amount of processor time. It returns when ctx ends.
func cancelAfter(ctx context.Context, pid int, limit time.Duration, cancel func()) {
	process, err := procfs.NewProc(pid)
	for err == nil {
		select {
		case <-time.After(10 * time.Second):
		case <-ctx.Done():
			return
		}

		var stat procfs.ProcStat
		if stat, err = process.Stat(); stat.CPUTime() > limit.Seconds() {
			cancel()
		}
	}
}

// processorTime returns what this process and its finished children have used.
func processorTime() (total time.Duration) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var usage syscall.Rusage
		_ = syscall.Getrusage(who, &usage) // fails only for other arguments
		total += time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	return total
}

// dataPrefix, followed by the run's process ID, begins the names of its data directories.
const dataPrefix = "fencelock-sim-"

// dataDir returns a new directory for the members' data, in memory if possible. It removes those of runs that were killed.
func dataDir() (dir string, err error) {
	for _, in := range []string{"/dev/shm", os.TempDir()} {
		others, _ := filepath.Glob(filepath.Join(in, dataPrefix+"*"))
		for _, other := range others {
			var pid int
			_, err := fmt.Sscanf(filepath.Base(other), dataPrefix+"%d-", &pid)
			if err == nil && errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
				_ = os.RemoveAll(other)
			}
		}

		if dir, err = os.MkdirTemp(in, fmt.Sprintf("%s%d-", dataPrefix, os.Getpid())); err == nil {
			break
		}
	}
	return dir, err
}
