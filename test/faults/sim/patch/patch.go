// Package patch makes the copy of the standard library that package bubble needs. It changes
// nothing in the installed Go: the result is a file for the go command's -overlay flag.
//
// The edits find their places by pattern, and depend on the runtime's internals. So they are
// only applied to the versions of Go with which they have been tried.
//
// The same overlay has a copy of the product with the simulator's [Probes].
package patch

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"hash/crc32"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
)

// GoVersion is the release of Go that can be patched, with all its minor revisions.
const GoVersion = "go1.27"

// ErrUnsupported means that the installed Go cannot be patched.
var ErrUnsupported = errors.New("the simulator needs " + GoVersion + " on Linux")

// added has whole files: NAME.go.txt becomes a part of the package NAME.
//
//go:embed *.go.txt
var added embed.FS

// edit replaces every match of a regular expression in a file. $0 is the match.
type edit struct{ file, pattern, replacement string }

// prepend makes a statement the first one of a function.
func prepend(file, function, statement string) edit {
	return edit{file, `(?m)^func ` + regexp.QuoteMeta(function) + `\(.*\{$`, "$0 " + statement + ";"}
}

// delegate hands a method of a socket to its simulated connection.
func delegate(method, call string) edit {
	return prepend("net/fd_posix.go", "(fd *netFD) "+method, "if fd.simConn != nil { return fd.simConn."+call+" }")
}

// stableHash makes a file of the map implementation use simHash.
func stableHash(file string) edit {
	return edit{"internal/runtime/maps/" + file, `typ\.Hasher\(`, "simHash(typ, "}
}

// edits returns the edits to the standard library. None adds a line, so stack traces match the installed source.
func edits() []edit {
	return []edit{
		// TCP goes through net.Sim.
		{"net/fd_posix.go", `type netFD struct \{`, "$0 simConn SimConn; simListener Listener;"},
		{"net/sock_posix.go", `if laddr != nil && raddr == nil`, "if fd.isSimulated() { return fd.simOpen(ctx, laddr, raddr) }; $0"},
		prepend("net/fd_unix.go", "(fd *netFD) accept", "if fd.simListener != nil { return fd.simAccept() }"),
		prepend("net/fd_posix.go", "(fd *netFD) Close", "fd.simClose()"),
		prepend("net/tcpsock.go", "(c *TCPConn) SetLinger", "if c.ok() && c.fd.simConn != nil { return c.fd.simConn.SetLinger(sec) }"),
		delegate("Read", "Read(p)"),
		delegate("Write", "Write(p)"),
		delegate("closeWrite", "CloseWrite()"),
		delegate("SetDeadline", "SetDeadline(t)"),
		delegate("SetReadDeadline", "SetReadDeadline(t)"),
		delegate("SetWriteDeadline", "SetWriteDeadline(t)"),

		// Each goroutine belongs to a process, which can be paused.
		{"runtime/runtime2.go", `(?m)^\tlabels +unsafe\.Pointer`, "$0; simProcess *SimProcess"},
		{"runtime/proc.go", `newg\.labels = mp\.curg\.labels`, "$0; newg.simProcess = mp.curg.simProcess"},
		{"runtime/proc.go", `gp\.labels = nil`, "$0; gp.simProcess = nil"},
		prepend("runtime/proc.go", "ready", "if simKeepAsleep(gp) { return }"),
		prepend("time/sleep.go", "AfterFunc", "f = simInProcess(f)"),

		// Each process has a clock of its own.
		prepend("time/time.go", "Now", "if p := simProcess(); p != nil { return simNow(p) }"),
		prepend("time/sleep.go", "when", "d = simTrue(d)"),
		prepend("runtime/time.go", "timeSleep", "ns = getg().simProcess.TrueDuration(ns)"),
		{"time/sleep.go", `0, sendTime, c,`, "0, simSendTime(), c,"},
		{"time/tick.go", `sendTime, c,`, "simSendTime(), c,"},
		{"time/tick.go", `when\(d\), int64\(d\)`, "when(d), int64(simTrue(d))"},

		// The seed makes every choice: random numbers, select, timers that are due together.
		{"runtime/rand.go", `globalRand\.state\.Init\(\*seed\)`, "*seed = [32]byte{1}; $0"},
		prepend("runtime/rand.go", "rand", "if simRunning() { return simProgram.next() }"),
		prepend("runtime/rand.go", "maps_rand", "if simRunning() { return simMaps.next() }"),
		{"runtime/select.go", `cheaprandn\(`, "simRandn("},
		prepend("runtime/time.go", "(t *timer) init", "t.rand = simRandn(1 << 31)"),
		{"runtime/time.go", `t\.rand = cheaprand\(\)`, ""}, // a select gets here in the order of its channels' addresses
		{"runtime/time.go", `tw\.timer\.rand < other\.timer\.rand`, "simRank(tw) < simRank(other)"},
		prepend("runtime/proc.go", "runqput", "next = next && simRunNext(gp)"),

		// A timer that is reset to a past time would fire at once only if it had left the heap, which depends on the heap's layout,
		// and so on those addresses too.
		{"runtime/time.go", `t\.state&timerHeaped == 0 && when <= bubble\.now`, "false"},

		// Real time makes no choice: nothing is preempted, and no mutex starves.
		prepend("runtime/proc.go", "retake", "if simNoPreemption { return 0 }"),
		{"runtime/proc.go", `pp\.schedtick%61 == 0`, "!simNoPreemption && $0"},
		prepend("runtime/sema.go", "internal_sync_nanotime", "if simRunning() { return 1 }"),

		// etcd has loops that retry without a pause, until another goroutine has caught up.
		prepend("context/context.go", "WithDeadlineCause", "time.SimMayYield()"),

		// etcd's syncWatchersLoop pauses for as long as it has worked. Here that is no time at all, which would make Reset panic.
		prepend("time/tick.go", "(t *Ticker) Reset", "if d == 0 { d = Nanosecond }"),

		// Addresses make no choice either. Equal hashes cannot be split, so a table must be able to grow further.
		stableHash("map.go"),
		stableHash("table.go"),
		stableHash("runtime.go"),
		{"internal/runtime/maps/runtime_fast64.go", `hash = memHash64\w+\(.*`, // it inlines the hash function
			"hash = simHash(typ, abi.NoEscape(unsafe.Pointer(&key)), m.seed)"},
		{"internal/runtime/maps/table.go", `const maxTableCapacity = 1024`, "const maxTableCapacity = 8192"},
	}
}

// Overlay is the content of a file for -overlay.
type Overlay struct {
	Replace map[string]string
}

// Write writes the patched files into dir, and returns the path of the overlay. root is the
// top of this repository. If extra is not empty, it is the path of another overlay, whose
// replacements are included; the probes are applied on top of them.
func Write(ctx context.Context, root, dir, extra string, probes Probes) (overlay string, err error) {
	texts, err := patchedFiles(ctx, root)
	if err != nil {
		return "", err
	}

	all := Overlay{Replace: map[string]string{}}
	if extra != "" {
		text, err := os.ReadFile(extra)
		if err != nil {
			return "", err
		}
		if err := json.Unmarshal(text, &all); err != nil {
			return "", fmt.Errorf("%s: %w", extra, err)
		}
	}

	probed, err := probes.apply(root, all)
	if err != nil {
		return "", err
	}
	maps.Copy(texts, probed)

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	for file, text := range texts {
		all.Replace[file] = filepath.Join(dir, fmt.Sprintf("%x_%s.txt", crc32.ChecksumIEEE([]byte(file)), filepath.Base(file)))
		if err := os.WriteFile(all.Replace[file], text, 0o644); err != nil {
			return "", err
		}
	}

	text, err := json.Marshal(all)
	if err != nil {
		return "", err
	}
	overlay = filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o644)
}

// patchedFiles returns the new texts, by the absolute paths of the files that they replace or add.
func patchedFiles(ctx context.Context, root string) (map[string][]byte, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOOS", "GOVERSION", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("go env: %w", err)
	}

	env := strings.Split(string(out), "\n")
	goos, goVersion, std := env[0], env[1], filepath.Join(env[2], "src")
	if goos != "linux" || version.Lang(goVersion) != GoVersion {
		return nil, fmt.Errorf("%w, and this is %s on %s; all other tests work without it", ErrUnsupported, goVersion, goos)
	}

	texts := map[string][]byte{}
	for _, e := range edits() {
		file := filepath.Join(std, e.file)
		if texts[file] == nil {
			if texts[file], err = os.ReadFile(file); err != nil {
				return nil, err
			}
		}

		pattern := regexp.MustCompile(e.pattern)
		if !pattern.Match(texts[file]) {
			return nil, fmt.Errorf("%s of %s has no match for %s: update test/faults/sim/patch", e.file, goVersion, e.pattern)
		}
		texts[file] = pattern.ReplaceAll(texts[file], []byte(e.replacement))
	}

	for _, pkg := range []string{"net", "runtime", "time", "internal/runtime/maps"} {
		if texts[filepath.Join(std, pkg, "sim.go")], err = added.ReadFile(path.Base(pkg) + ".go.txt"); err != nil {
			return nil, err
		}
	}

	for _, file := range []string{
		"internal/engine/lease/clock_linux.go", // the product reads a clock of the kernel, which has no virtual time
		"cmd/gateway.go",                       // exports the HTTP API, which is internal to cmd
		"test/faults/sim/storm/gateway.go",     // imports cmd
	} {
		pkg := path.Base(path.Dir(file))
		if texts[filepath.Join(root, file)], err = added.ReadFile(pkg + ".go.txt"); err != nil {
			return nil, err
		}
	}
	return texts, nil
}
