package trust

import (
	"net"
	"runtime"
	"runtime/metrics"
	"slices"
	"sync"
	"time"

	"github.com/fencelock/fencelock/internal/tcp"
)

// Go's scheduler has no priorities. If a member began all handshakes at once, each of the dozen goroutines that a renewal
// passes through would wait behind all of them, and holders would lose their locks to clients that have none yet. A limit on
// the handshakes in progress would not do: they mostly wait for their clients, and much of a newcomer's cost comes afterwards.
//
// So handshakes wait in a pacer, where they cost nothing, and begin only as processors run out of other work. That needs no
// estimate of a handshake's cost or of the machine's speed, and leaves no processor idle for long.
//
// Holders that reconnect wait here too, because nothing tells them from newcomers before their handshakes.

const (
	// paceInterval is the time between two rounds of handshakes. It is about what one costs a processor.
	paceInterval = time.Millisecond

	// maxPause is the longest time between two handshakes, so that a member that is never idle still admits clients.
	maxPause = 100 * time.Millisecond

	// maxHandshakeWait is the time that a member allows for a handshake.
	maxHandshakeWait = 2 * time.Minute
)

// pacer decides when handshakes begin. The newest goes first, because its client is the least likely to give up before it
// is done. Its goroutine ends one paceInterval after the last handshake has begun.
type pacer struct {
	room  func() int // returns how many handshakes may begin now
	begun time.Time  // when the latest one did; only run uses it

	mu      sync.Mutex
	waiting []handshake // the oldest first
	running bool
}

type handshake struct {
	conn    net.Conn
	arrived time.Time
	begin   chan bool
}

// idleProcessors returns how many processors have no goroutine waiting for them, which may be negative.
func idleProcessors() int {
	runnable := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(runnable)
	return runtime.GOMAXPROCS(0) - int(runnable[0].Value.Uint64())
}

// await waits for the turn of a handshake. It returns false if the client has hung up, or has waited for too long.
func (p *pacer) await(conn net.Conn) bool {
	h := handshake{conn, time.Now(), make(chan bool, 1)}

	p.mu.Lock()
	p.waiting = append(p.waiting, h)
	if !p.running {
		p.running = true
		go p.run()
	}
	p.mu.Unlock()

	return <-h.begin
}

// run makes rounds until no handshake waits.
func (p *pacer) run() {
	for p.anyWaiting() {
		room := p.room()
		if time.Since(p.begun) >= maxPause {
			room = max(room, 1)
		}
		for ; room > 0 && p.beginNewest(); room-- {
			p.begun = time.Now()
		}
		time.Sleep(paceInterval)
	}
}

// anyWaiting refuses the handshakes that have waited for too long, and reports whether any is left. If not, run must end.
func (p *pacer) anyWaiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.waiting) > 0 && time.Since(p.waiting[0].arrived) > maxHandshakeWait {
		p.waiting[0].begin <- false
		p.waiting = p.waiting[1:]
	}

	if len(p.waiting) == 0 {
		p.waiting = nil
		p.running = false
	}
	return p.running
}

// beginNewest begins the newest handshake whose client is still there, and reports whether there was one.
func (p *pacer) beginNewest() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.waiting) > 0 {
		h := p.waiting[len(p.waiting)-1]
		p.waiting = slices.Delete(p.waiting, len(p.waiting)-1, len(p.waiting))

		alive := tcp.Peek(h.conn) != tcp.End
		h.begin <- alive
		if alive {
			return true
		}
	}
	return false
}
