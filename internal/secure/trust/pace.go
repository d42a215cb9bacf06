package trust

import (
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/fencelock/fencelock/internal/tcp"
)

// Go's scheduler has no priorities. If a member began all handshakes at once, each of the dozen goroutines that a renewal
// passes through would wait behind all of them, and holders would lose their locks to clients that have none yet. A limit on
// the handshakes in progress would not do: they mostly wait for their clients, and much of a newcomer's cost comes afterwards.
//
// So handshakes wait in a pacer, where they cost nothing, and begin in rounds. After each round, the pacer measures how long a
// goroutine has to wait for a processor. While that is short, the rounds grow, and otherwise they shrink and the pacer rests.
// That needs no estimate of a handshake's cost or of the machine's speed.
//
// Holders that reconnect wait here too, because nothing tells them from newcomers before their handshakes. So the pacer must not
// wait for idle processors: after a failover there are none, and hundreds of holders need a handshake within seconds.

const (
	// minRound lets the work that a round causes reach the scheduler.
	minRound = time.Millisecond

	// maxDelay is how long a goroutine may wait for a processor. A renewal then takes well under a second.
	maxDelay = 50 * time.Millisecond

	// After a longer delay, the pacer sleeps for the length of that delay, but at most for maxRest.
	maxRest = time.Second

	// maxHandshakeWait is the time that a member allows for a handshake.
	maxHandshakeWait = 2 * time.Minute
)

// pacer decides when handshakes begin. The newest goes first, because its client is the least likely to give up before it
// is done. Its goroutine runs only while handshakes wait, and for one more round.
type pacer struct {
	yield func() // lets the goroutines run that are waiting for a processor

	mu      sync.Mutex
	waiting []handshake // the oldest first
	running bool
}

type handshake struct {
	conn    net.Conn
	arrived time.Time
	begin   chan bool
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
	processors := runtime.GOMAXPROCS(0)
	for size := processors; p.anyWaiting(); {
		begun := 0
		for begun < size && p.beginNewest() {
			begun++
		}

		due := time.Now().Add(minRound)
		time.Sleep(minRound)
		p.yield() // a goroutine that a timer wakes skips the queue

		if delay := time.Since(due); delay <= maxDelay {
			size = begun + processors
		} else {
			size = max(begun/2, 1)
			time.Sleep(min(delay, maxRest))
		}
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
