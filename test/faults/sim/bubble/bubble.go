//go:build sim

// Package bubble runs many simulated processes inside one real one, in virtual time, with their TCP
// in memory. It needs the standard library that package patch makes.
//
// One goroutine runs at a time, until it waits; computing takes no time. When all goroutines wait,
// the clock jumps to the next timer. A seed makes every choice: which goroutine runs next, which case
// a select takes, each random number and each packet's delay. So a seed gives one history, as long as
// the program is the same. Code in a bubble needs no mutex around steps that do not wait.
//
// It follows that a bubble cannot show a data race, and that a loop which never waits stops the clock.
// Files are real, and never slow.
package bubble

import (
	cryptorand "crypto/rand"
	"encoding/binary"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"syscall"
	"testing/synctest"
	"time"
)

// maxMemory is the memory use, in bytes, at which a run crashes. A typical run needs a twentieth as much, but some make
// gigabytes of garbage at once. When a paused member answers its backlog of heartbeats, Raft may send it the missing entries once for
// each answer, and simulated connections have no flow control.
const maxMemory = 6 << 30

// Run calls f in a bubble, and exits with its result. It does not wait for other goroutines.
func Run(seed uint64, f func(*Network) (exitCode int)) {
	if runtime.GOMAXPROCS(0) != 1 {
		log.Fatal("a bubble needs GOMAXPROCS=1: start it with go run ./test/faults/sim")
	}

	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	cryptorand.Reader = rand.NewChaCha8(key)
	network := newNetwork()
	net.Sim = network

	// A busy loop would otherwise use up the machine's memory before the next collection.
	if err := syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: maxMemory, Max: maxMemory}); err != nil {
		log.Fatal(err)
	}

	debug.SetGCPercent(-1)
	runtime.SimStopPreemption()
	runtime.GC()                 // ends a collection that is under way
	time.Sleep(time.Millisecond) // lets the goroutines of package initializers reach their waits

	runtime.SimRun(seed, func() {
		go collectGarbage()
		os.Exit(f(network))
	})
}

// collectGarbage collects only while all other goroutines wait, so that it cannot change the order in which they run.
// A seed with thousands of faults can make 5 GiB of garbage in 20 s.
func collectGarbage() {
	for range time.Tick(5 * time.Second) {
		synctest.Wait()
		runtime.GC()
	}
}

// Now returns the true time, whatever the clock of the caller's process says.
func Now() time.Time { return time.Unix(0, (*runtime.SimProcess)(nil).Now()) }

// TrueDuration returns how long d takes on the clock of the caller's process.
func TrueDuration(d time.Duration) time.Duration {
	if d < 0 {
		return -TrueDuration(-d)
	}
	return time.Duration(runtime.SimCurrent().TrueDuration(int64(d)))
}

// asKernel calls f outside the caller's process. The timers that f sets go by the true time, and fire
// while that process is paused.
func asKernel(f func()) {
	p := runtime.SimCurrent()
	runtime.SimEnter(nil)
	f()
	runtime.SimEnter(p)
}
