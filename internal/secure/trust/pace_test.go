package trust

import (
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fencelock/fencelock/internal/tcp"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// turn is what became of a handshake.
type turn struct {
	number int
	after  time.Duration // since the first one arrived
	begun  bool
}

// arrive lets handshakes arrive one after another, all at the same time, and returns their turns, the earliest first.
// Within one round, they are sorted by number.
func arrive(p *pacer, conns ...net.Conn) []turn {
	began := time.Now()
	turns := make([]turn, len(conns))
	var waiting sync.WaitGroup
	for i, conn := range conns {
		waiting.Go(func() {
			begun := p.await(conn)
			turns[i] = turn{i, time.Since(began), begun}
		})
		synctest.Wait()
	}
	waiting.Wait()
	time.Sleep(2 * paceInterval) // the pacer's goroutine ends

	slices.SortStableFunc(turns, func(a, b turn) int { return int(a.after - b.after) })
	return turns
}

func TestPace(t *testing.T) {
	const round, pause = paceInterval, maxPause
	for name, c := range map[string]struct {
		room int
		want []turn
	}{
		"one processor is idle": {1, []turn{{0, 0, true}, {3, round, true}, {2, 2 * round, true}, {1, 3 * round, true}}},
		"two are idle":          {2, []turn{{0, 0, true}, {2, round, true}, {3, round, true}, {1, 2 * round, true}}},
		"none ever is":          {-900, []turn{{0, 0, true}, {3, pause, true}, {2, 2 * pause, true}, {1, 3 * pause, true}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &pacer{room: func() int { return c.room }}
				for _, when := range []string{"at first", "after a rest"} {
					if got := arrive(p, make([]net.Conn, 4)...); !slices.Equal(got, c.want) {
						t.Errorf("%s: got %v, want %v", when, got, c.want)
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}

// Clients that come one at a time are paced too, although the pacer's goroutine ends in between.
func TestPaceOutlastsItsGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pacer{room: func() int { return 0 }}
		began := time.Now()
		arrive(p, nil)
		p.await(nil)
		if got := time.Since(began); got != maxPause {
			t.Errorf("got the second turn after %v, want %v", got, maxPause)
		}
		time.Sleep(2 * paceInterval)
	})
}

func TestHandshakesDoNotWaitForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const served = int(maxHandshakeWait/maxPause) + 1
		turns := arrive(&pacer{room: func() int { return 0 }}, make([]net.Conn, served+5)...)
		for _, got := range turns[served:] {
			if got.begun || got.number > 5 || got.after != maxHandshakeWait+paceInterval {
				t.Errorf("got %v, want one of the oldest refused after %v", got, maxHandshakeWait)
			}
		}
	})
}

func TestAbandonedHandshakeTakesNoTurn(t *testing.T) {
	skip.UnlessLinux(t, "looks for the end of a connection without reading")
	listener := require.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	require.NoError(t, require.Must(net.Dial("tcp", listener.Addr().String()))(t).Close())
	abandoned := require.Must(listener.Accept())(t)
	defer abandoned.Close()
	require.Must(io.ReadAll(abandoned))(t)
	if got := tcp.Peek(abandoned); got != tcp.End {
		t.Fatalf("got %v from the connection, want its end", got)
	}

	synctest.Test(t, func(t *testing.T) {
		want := []turn{{0, 0, true}, {1, paceInterval, true}, {2, paceInterval, false}}
		if got := arrive(&pacer{room: func() int { return 1 }}, nil, nil, abandoned); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestIdleProcessors(t *testing.T) {
	require.Eventually(t, require.Timeout, time.Millisecond, "a processor is idle", func() bool { return idleProcessors() > 0 })

	var stop atomic.Bool
	var busy sync.WaitGroup
	defer busy.Wait()
	defer stop.Store(true)
	for range 4 * runtime.GOMAXPROCS(0) {
		busy.Go(func() {
			for !stop.Load() {
				runtime.Gosched()
			}
		})
	}
	require.Eventually(t, require.Timeout, time.Millisecond, "none is idle", func() bool { return idleProcessors() <= 0 })
}
