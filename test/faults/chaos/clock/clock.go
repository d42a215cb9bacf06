// Package clock gives a process a settable wall clock without changing the machine's.
// time.Now jumps while the monotonic clock (time.Since, timers, context deadlines) is
// unaffected, as when an administrator or NTP sets a host's clock.
//
// Build the program with
//
//	go build -overlay FILE
//
// where FILE is returned by Overlay. The overlay makes time.Now add an offset to its
// wall clock reading. Set writes the offset to a file, which the process finds through
// its environment and maps into memory.
//
// Only package time is affected, not the kernel's clocks (CLOCK_BOOTTIME, file times).
package clock

import (
	_ "embed"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// Clocks is the absolute path of a directory with the wall clocks of processes. Each
// process has one clock for all its lives. If it is empty, all use the machine's clock.
type Clocks string

func (c Clocks) path(process string) string { return filepath.Join(string(c), "clock."+process) }

// Env returns what a process needs in its environment, and resets its clock.
func (c Clocks) Env(process string) []string {
	if c == "" {
		return nil
	}
	_ = c.Set(process, 0) // without the file, the process fails and says so
	return []string{"FENCELOCK_TEST_CHAOS_CLOCK=" + c.path(process)}
}

// Set sets a clock ahead by the given time from now on, or back if it is negative.
func (c Clocks) Set(process string, fast time.Duration) error {
	f, err := os.OpenFile(c.path(process), os.O_CREATE|os.O_WRONLY, 0o644) // never truncated, because it is mapped into memory
	if err != nil {
		return err
	}
	_, err = f.WriteAt(binary.NativeEndian.AppendUint64(nil, uint64(fast)), 0) // an aligned word, so it is read atomically
	return errors.Join(err, f.Close())
}

// reading is the beginning of time.Now, and of no other function.
const reading = "func Now() Time {\n\tsec, nsec, mono := runtimeNow()\n"

// Added to package time.
//
//go:embed offset.go.txt
var offset string

// Overlay creates the directory and its files, and returns the file to pass to "go build -overlay".
func (c Clocks) Overlay() (file string, err error) {
	out, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	std := filepath.Join(strings.TrimSpace(string(out)), "src", "time")
	text, err := os.ReadFile(filepath.Join(std, "time.go"))
	if err = errors.Join(err, os.MkdirAll(string(c), 0o755)); err != nil {
		return "", err
	}

	if n := strings.Count(string(text), reading); n != 1 {
		return "", fmt.Errorf("%s: %d functions match the expected start of time.Now, want 1", std, n)
	}
	changed := strings.Replace(string(text), reading, reading+"\tsec, nsec = setBy(sec, nsec)\n", 1)

	replace := map[string]string{}
	for name, text := range map[string]string{"time.go": changed, "offset.go": offset} {
		path := filepath.Join(string(c), name+".txt") // not named .go, so that it is not part of a package in this directory
		replace[filepath.Join(std, name)] = path
		err = errors.Join(err, os.WriteFile(path, []byte(text), 0o644))
	}

	list, _ := json.Marshal(map[string]any{"Replace": replace})
	file = filepath.Join(string(c), "overlay.json")
	return file, errors.Join(err, os.WriteFile(file, list, 0o644))
}
