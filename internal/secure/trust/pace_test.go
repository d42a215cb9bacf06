package trust

import (
	"crypto/tls"
	"io"
	"maps"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/secure/certs"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// turn is what became of a handshake.
type turn struct {
	after time.Duration // since the first one arrived
	begun bool
}

// slowScheduler returns a pacer on two processors, in which each round makes goroutines wait for the next of these delays.
// The last one is repeated.
func slowScheduler(t *testing.T, delays ...time.Duration) *pacer {
	before := runtime.GOMAXPROCS(2)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })

	return &pacer{yield: func() {
		time.Sleep(delays[0])
		delays = delays[min(1, len(delays)-1):]
	}}
}

// arrive lets handshakes arrive one after another, all at the same time, and returns their turns in the same order.
func arrive(p *pacer, conns ...net.Conn) []turn {
	began := time.Now()
	turns := make([]turn, len(conns))
	var waiting sync.WaitGroup
	for i, conn := range conns {
		waiting.Go(func() {
			begun := p.await(conn)
			turns[i] = turn{time.Since(began), begun}
		})
		synctest.Wait()
	}

	waiting.Wait()
	time.Sleep(time.Minute) // the pacer's goroutine ends
	return turns
}

// rounds returns the turns of handshakes that begin in rounds of these sizes, a time apart.
func rounds(apart time.Duration, sizes ...int) (turns []turn) {
	for i, size := range sizes {
		turns = append(turns, slices.Repeat([]turn{{time.Duration(i) * apart, true}}, size)...)
	}
	return turns
}

func TestPace(t *testing.T) {
	for name, c := range map[string]struct {
		delay time.Duration
		want  []turn
	}{
		"an idle member":   {0, rounds(minRound, 1, 3, 5, 7)},
		"a busy one":       {maxDelay, rounds(minRound+maxDelay, 1, 3, 5, 7)},
		"one that is late": {2 * maxDelay, rounds(minRound+2*maxDelay, 1, 1, 1, 1)},
	} {
		t.Run(name, func(t *testing.T) {
			p := slowScheduler(t, c.delay)
			synctest.Test(t, func(t *testing.T) {
				for _, when := range []string{"at first", "a second time"} {
					if got := arrive(p, make([]net.Conn, len(c.want))...); !slices.Equal(got, c.want) {
						t.Errorf("%s: got %v, want %v", when, got, c.want)
					}
				}
			})
		})
	}
}

func TestRoundsShrinkAfterADelay(t *testing.T) {
	p := slowScheduler(t, 0, 0, 0, time.Second, 0)
	synctest.Test(t, func(t *testing.T) {
		want := []int{1, 3, 5, 7, 3, 5}
		sizes := map[time.Duration]int{}
		for _, turn := range arrive(p, make([]net.Conn, 24)...) {
			sizes[turn.after]++
		}

		var got []int
		for _, after := range slices.Sorted(maps.Keys(sizes)) {
			got = append(got, sizes[after])
		}
		if !slices.Equal(got, want) {
			t.Errorf("got rounds of %v, want %v", got, want)
		}
	})
}

func TestLongQueue(t *testing.T) {
	const delay = 2 * maxDelay
	p := slowScheduler(t, delay)
	synctest.Test(t, func(t *testing.T) {
		inTurn := rounds(minRound+delay, slices.Repeat([]int{1}, 1+maxFairQueue+2)...)
		for i := range inTurn {
			inTurn[i].after += time.Duration(min(i, 2)) * delay // two rounds end while the queue is long
		}
		want := slices.Concat(inTurn[:1], inTurn[3:], inTurn[2:3], inTurn[1:2])
		if got := arrive(p, make([]net.Conn, len(want))...); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestHandshakesDoNotWaitForEver(t *testing.T) {
	const round = minRound + 50*time.Second
	p := slowScheduler(t, 50*time.Second)
	synctest.Test(t, func(t *testing.T) {
		want := []turn{{0, true}, {round, true}, {2 * round, true}, {3 * round, false}, {3 * round, false}}
		if got := arrive(p, make([]net.Conn, 5)...); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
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

	const round = minRound + time.Second
	p := slowScheduler(t, time.Second)
	synctest.Test(t, func(t *testing.T) {
		want := []turn{{0, true}, {round, false}, {round, true}}
		if got := arrive(p, nil, abandoned, nil); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestListenersOfAPortShareThePace(t *testing.T) {
	dir := t.TempDir()
	files := Files{CertFile: filepath.Join(dir, "a.pem"), KeyFile: filepath.Join(dir, "a.key")}

	synctest.Test(t, func(t *testing.T) {
		require.Must(certs.Create(certs.Config{Dir: dir, Hosts: []string{"a"}}))(t)
		reloader := require.Must(NewClientReloader(files, Files{}, zap.NewNop()))(t)

		began := time.Now()
		for _, listener := range []*tls.Config{reloader.ServerConfig("h2"), reloader.HTTPConfig()} {
			require.Must(listener.GetConfigForClient(&tls.ClientHelloInfo{Conn: Expiring(nil)}))(t)
			synctest.Wait()
		}
		if got := time.Since(began); got != minRound {
			t.Errorf("got the second handshake after %v, want %v", got, minRound)
		}
		time.Sleep(time.Minute) // the pacer's goroutine ends
	})
}
