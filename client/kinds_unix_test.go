//go:build unix

package client_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/fencing/kv"
)

// These environment variables make the test binary run as a holder; see
// TestHolderProcess.
const (
	holderKind      = "FENCELOCK_TEST_HOLDER"
	holderEndpoints = "FENCELOCK_TEST_HOLDER_ENDPOINTS"
)

// stoppedTTL is the TTL of a holder that will be stopped.
const stoppedTTL = 4 * time.Second

// threeMembers starts three members with a short election timeout.
func threeMembers(t testing.TB) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: 3, Heartbeat: 50 * time.Millisecond, Election: 500 * time.Millisecond})
}

// fenced carries out one fenced operation of a handle: a write, if its kind can write.
func fenced(h handle) (err error) {
	switch l := h.(type) {
	case *client.Lock:
		_, err = l.KV().Put(context.Background(), "k", []byte("mine"))
	case *client.LockSet:
		_, err = l.KVOf("orders").Put(context.Background(), "k", []byte("mine"))
	case *client.SharedLock:
		_, err = l.KV().Get(context.Background(), "k")
	}
	return err
}

// service returns a handle for the store that does not check whether the lock is held,
// like that of a service that was handed the sequencer. It returns nil for kinds without
// a sequencer.
func service(c *client.Client, h handle) (kv.KV, error) {
	switch l := h.(type) {
	case *client.Lock:
		return c.KV(l.Sequencer())
	case *client.LockSet:
		return c.KV(l.SequencerOf("orders"))
	}
	return nil, nil
}

// TestHolderProcess is the holder's process. If it is run as a test, it does nothing. It
// reports when it holds. It answers each line of input with the result of Err, followed
// by the store's answer to its writes.
func TestHolderProcess(t *testing.T) {
	kind, asked := os.LookupEnv(holderKind)
	if !asked {
		return
	}
	c := connect(t, client.Config{Endpoints: strings.Split(os.Getenv(holderEndpoints), ","), Owner: "stopped"})
	h := kinds()[kind].get(t, session(t, c, stoppedTTL))
	records, err := service(c, h)
	if err == nil && records != nil {
		_, err = records.Put(context.Background(), "k", []byte("stopped"))
	}
	if err == nil {
		err = fenced(h)
	}
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println("holds")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		lost, write := h.Err(), error(client.ErrStale)
		if records != nil {
			_, write = records.Put(context.Background(), "k", []byte("stopped"))
		}
		fmt.Printf("lost %t, refused %t\n", errors.Is(lost, client.ErrLost), errors.Is(write, client.ErrStale))
	}
}

// holder is a process that holds something.
type holder struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func startHolder(t *testing.T, cluster *clustertest.Cluster, kind string) *holder {
	t.Helper()
	h := &holder{cmd: exec.Command(os.Args[0], "-test.run=^TestHolderProcess$")}
	h.cmd.Env = append(os.Environ(), holderKind+"="+kind, holderEndpoints+"="+strings.Join(cluster.Endpoints(), ","))
	h.cmd.Stderr = os.Stderr
	h.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // or it is woken when the test's group is orphaned
	in, err := h.cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := h.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := h.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	h.in, h.out = in, bufio.NewReader(out)
	t.Cleanup(func() {
		_ = h.cmd.Process.Kill()
		_ = h.cmd.Wait()
	})
	h.says(t, "holds")
	return h
}

// says waits for the next line that the process prints.
func (h *holder) says(t *testing.T, want string) {
	t.Helper()
	line := start(func() (string, error) { return h.out.ReadString('\n') })
	if got := strings.TrimSpace(granted(t, line)); got != want {
		t.Errorf("the holder's process says %q, want %q", got, want)
	}
}

func (h *holder) signal(t *testing.T, s os.Signal) {
	t.Helper()
	if err := h.cmd.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
}

// rivals returns the kind that has to wait while the named one is held.
func rivals(name string) string {
	if name == "shared" {
		return "exclusive"
	}
	return name
}

// The holder's process is stopped for longer than its TTL, and another client gets what
// it held. When the process continues, it sees its loss first. If it writes without
// checking, it is refused.
func TestEveryKindOfAStoppedHolder(t *testing.T) {
	t.Parallel()
	cluster := threeMembers(t)
	c := member(t, cluster, "next")
	for name := range kinds() {
		t.Run(name, func(t *testing.T) {
			s := session(t, c, time.Minute)
			stopped := startHolder(t, cluster, name)
			waiting := kinds()[rivals(name)].goGet(t.Context(), s)
			awaitClaims(t, cluster.Client(t), kinds()[name].under, kinds()[name].claims+kinds()[rivals(name)].claims)
			stopped.signal(t, syscall.SIGSTOP)
			at := time.Now()
			next := granted(t, waiting)
			if took := time.Since(at); took > stoppedTTL+8*time.Second { // an election extends the lease
				t.Errorf("the next holder came after %v, want the TTL of %v and about a second", took, stoppedTTL)
			}
			if err := fenced(next); err != nil {
				t.Errorf("the next holder's operation: %v", err)
			}
			stopped.signal(t, syscall.SIGCONT)
			if _, err := io.WriteString(stopped.in, "?\n"); err != nil {
				t.Fatal(err)
			}
			stopped.says(t, "lost true, refused true")
			if err := next.Err(); err != nil {
				t.Errorf("the next holder: %v, want it to hold", err)
			}
			unlock(t, next)
		})
	}
}

// fencedAfterAll carries out a fenced operation that must succeed in the end. While there
// is no leader, it may get no answer.
func fencedAfterAll(t *testing.T, h handle) {
	t.Helper()
	var err error
	eventually(t, limit, "an operation of the holder succeeds", func() bool {
		err = fenced(h)
		return !errors.Is(err, client.ErrUncertain) && !errors.Is(err, client.ErrUnavailable)
	})
	if err != nil {
		t.Errorf("an operation of the holder: %v", err)
	}
}

// The leader dies while one client holds something and another waits for it. It stays
// held, and the waiter gets it only when it is released.
func TestEveryKindSurvivesAChangeOfLeader(t *testing.T) {
	t.Parallel()
	cluster := threeMembers(t)
	a, b := member(t, cluster, "a"), member(t, cluster, "b")
	for name, k := range kinds() {
		t.Run(name, func(t *testing.T) {
			held := k.get(t, session(t, a, 10*time.Second))
			waiting := kinds()[rivals(name)].goGet(t.Context(), session(t, b, 10*time.Second))
			awaitClaims(t, cluster.Client(t), k.under, k.claims+kinds()[rivals(name)].claims)
			leader := cluster.Leader(t.Context())
			cluster.Kill(leader)
			fencedAfterAll(t, held)
			notYet(t, waiting, "the one who waits")
			if err := held.Err(); err != nil {
				t.Errorf("the holder: %v, want it to hold", err)
			}
			unlock(t, held)
			next := granted(t, waiting)
			fencedAfterAll(t, next)
			unlock(t, next)
			cluster.Restart(leader)
		})
	}
}
