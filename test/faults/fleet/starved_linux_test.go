//go:build release

package fleet

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/internal/engine/lease"
	"github.com/fencelock/fencelock/internal/test/locktest/testbed"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	fleetSize = 600

	// kindVariable makes this program run a fleet of that kind instead of the tests.
	kindVariable = "FLEET_KIND"

	// A fleet's process runs for normalShare of each period, and during the fault for starvedShare.
	period       = 250 * time.Millisecond
	normalShare  = period / 10
	starvedShare = period / 250

	// faultTime outlasts every session.
	faultTime = 20 * time.Second
)

func TestMain(m *testing.M) {
	if kind := os.Getenv(kindVariable); kind != "" {
		runFleet(kind)
		return
	}
	m.Run()
}

// A process with many busy clients has a tenth of a core, and next to nothing for a while. Afterwards each client must take
// a lock again, on the connections that it had. One garbage collection takes the process seconds, so a single round cannot
// bear out a closer bound than three times the Mutex's time.
func TestStarvedFleetRecovers(t *testing.T) {
	t.Setenv("TEST_SECURED", "true")
	env := testbed.Env(testbed.Start(t, 3))

	mutex, _ := starve(t, "mutex", env)
	ours, dials := starve(t, "fencelock", env)
	t.Logf("all %d clients had taken a lock again after %v, and those of the Mutex after %v", fleetSize, ours, mutex)
	if ours > 3*mutex || dials > fleetSize/10 {
		t.Errorf("got %v and %d dials, want at most %v and %d", ours, dials, 3*mutex, fleetSize/10)
	}
}

// starve runs a fleet through the fault. It returns how long the fleet then takes to recover, and how often it has dialed.
func starve(t *testing.T, kind string, env []string) (recovery time.Duration, dials int) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	fleet := exec.CommandContext(ctx, os.Args[0])
	fleet.Env = append(append(os.Environ(), env...), kindVariable+"="+kind, "GOMAXPROCS=1")
	fleet.Stderr = os.Stderr
	input, output := require.Must(fleet.StdinPipe())(t), bufio.NewReader(require.Must(fleet.StdoutPipe())(t))
	require.NoError(t, fleet.Start())
	var throttle sync.WaitGroup
	defer func() {
		cancel()
		throttle.Wait()
		_ = fleet.Wait() // it has been killed
	}()
	require.Must(output.ReadString('\n'))(t)

	begin := time.Now().Add(5 * time.Second)
	end := begin.Add(faultTime)
	require.Must(fmt.Fprintln(input, end.UnixNano()))(t)
	throttle.Go(func() {
		for ctx.Err() == nil {
			share := normalShare
			if now := time.Now(); now.After(begin) && now.Before(end) {
				share = starvedShare
			}
			_ = fleet.Process.Signal(syscall.SIGCONT) // fails only once the fleet has ended
			wait.Sleep(ctx, share)
			_ = fleet.Process.Signal(syscall.SIGSTOP)
			wait.Sleep(ctx, period-share)
		}
	})

	if _, err := fmt.Fscanln(output, &dials); err != nil {
		t.Fatalf("%s: got no recovery within %v: %v", kind, time.Since(end), err)
	}
	return time.Since(end).Round(100 * time.Millisecond), dials
}

// runFleet prints a line once each client has taken a lock, and reads when the fault will end. When each client has taken
// a lock after that time, it prints how often they have dialed since the first line.
func runFleet(kind string) {
	cfg, err := client.ConfigFromEnv()
	check(err)
	var dials atomic.Int64
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}))

	open := map[string]func(client.Config, string) func() error{"fencelock": openFencelock, "mutex": openMutex}[kind]
	var cycles []func() error
	for i := range fleetSize {
		cycle := open(cfg, fmt.Sprint(kind, "/", i))
		check(cycle())
		cycles = append(cycles, cycle)
	}

	fmt.Println("started")
	var end int64
	_, err = fmt.Scanln(&end)
	check(err)
	dials.Store(0)

	recovered := make(chan struct{})
	for _, cycle := range cycles {
		go func() {
			report := sync.OnceFunc(func() { recovered <- struct{}{} })
			for {
				began := time.Now()
				if cycle() == nil && began.UnixNano() > end {
					report()
				}
			}
		}()
	}
	for range cycles {
		<-recovered
	}
	fmt.Println(dials.Load())
}

// openFencelock returns a function that takes and releases a lock with a new client.
func openFencelock(cfg client.Config, name string) func() error {
	c, err := client.New(cfg)
	check(err)
	return func() error {
		l, err := c.Lock(context.Background(), name)
		if err != nil {
			return err
		}
		return l.Unlock(context.Background())
	}
}

// openMutex is like openFencelock for etcd's Mutex, with the same TTL. It opens a new session after a failure.
func openMutex(cfg client.Config, name string) func() error {
	files := transport.TLSInfo{TrustedCAFile: cfg.TLSFiles.CACert, CertFile: cfg.TLSFiles.Cert, KeyFile: cfg.TLSFiles.Key}
	secure, err := files.ClientConfig()
	check(err)
	c, err := clientv3.New(clientv3.Config{Endpoints: cfg.Endpoints, TLS: secure, DialOptions: cfg.DialOptions, Logger: zap.NewNop()})
	check(err)

	var session *concurrency.Session
	return func() (err error) {
		if session == nil {
			if session, err = concurrency.NewSession(c, concurrency.WithTTL(int(lease.DefaultTTL.Seconds()))); err != nil {
				return err
			}
		}

		mutex := concurrency.NewMutex(session, "fencelock/kv/"+name+"/@")
		if err = mutex.Lock(context.Background()); err != nil {
			session.Orphan()
			session = nil
			return err
		}
		return mutex.Unlock(context.Background())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
