//go:build !unix

package demo

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
)

var resumeSignal = os.Interrupt // never sent

func supported() error {
	return fmt.Errorf("the demo stops a process with SIGSTOP, which %s does not have; run it on Linux or macOS, or in a container",
		runtime.GOOS)
}

func stopSelf() error           { return supported() }
func setProcessGroup(*exec.Cmd) {}
