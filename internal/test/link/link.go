// Package link gives tests the fencelock program.
//
// A dozen packages of tests need it, and linking takes seconds. "go build" links each time, while "go run" keeps the
// program in the build cache. So this package uses "go run", and has it copy the program instead of running it.
package link

import (
	"fmt"
	"os/exec"
	"slices"
)

// Fencelock builds the program into a file, with flags for the go command. The working directory must be inside the module.
func Fencelock(file string, flags ...string) error {
	args := slices.Concat([]string{"run", "-exec=cp"}, flags, []string{"github.com/fencelock/fencelock/cmd/fencelock", file})
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("build fencelock: %w\n%s", err, out)
	}
	return nil
}
