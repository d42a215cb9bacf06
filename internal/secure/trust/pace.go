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
// goroutine has to wait for a processor. While that is short, the rounds grow, and otherwise they shrink.
// That needs no estimate of a handshake's cost or of the machine's speed.
//
// Holders that reconnect wait here too, because nothing tells them from newcomers before their handshakes. So the pacer must not
// wait for idle processors: after a failover there are none, and hundreds of holders need a handshake within seconds.

const (
	// minRound lets the work that a round causes reach the scheduler.
	minRound = time.Millisecond

	// maxDelay is how long a goroutine may wait for a processor. A renewal then takes well under a second.
	maxDelay = 50 * time.Millisecond

	// maxFairQueue is how many handshakes are served in the order of their arrival. A tenth of a core needs seconds for that many.
	maxFairQueue = 128

	// maxRest limits the pause after a late round.
	maxRest = time.Second

	// maxHandshakeWait is the time that a member allows for a handshake.
	maxHandshakeWait = 2 * time.Minute
)

// pacer decides when handshakes begin. Its goroutine runs only while handshakes wait, and for one more round.
//
// The oldest goes first, or a few clients that keep reconnecting could starve a holder. But in a long queue, every client
// would give up before its turn, and a holder would wait for a whole burst of newcomers. So there the newest goes first, and
// each late round is followed by a pause of the same length, in which the member finishes with the clients that it has admitted.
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
		for begun < size && p.beginNext() {
			begun++
		}

		due := time.Now().Add(minRound)
		time.Sleep(minRound)
		p.yield() // a goroutine that a timer wakes skips the queue

		delay := time.Since(due)
		if delay <= maxDelay {
			size = begun + processors
			continue
		}

		size = max(begun/2, 1)
		if p.queueIsLong() {
			time.Sleep(min(delay, maxRest))
		}
	}
}

func (p *pacer) queueIsLong() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiting) > maxFairQueue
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

// beginNext begins the next handshake whose client is still there, and reports whether there was one.
func (p *pacer) beginNext() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.waiting) > 0 {
		next := 0
		if len(p.waiting) > maxFairQueue {
			next = len(p.waiting) - 1
		}
		h := p.waiting[next]
		p.waiting = slices.Delete(p.waiting, next, next+1)

		alive := tcp.Peek(h.conn) != tcp.End
		h.begin <- alive
		if alive {
			return true
		}
	}
	return false
}
