//go:build linux

package interop

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/chaos/world"
	"github.com/fencelock/fencelock/test/require"
	"github.com/fencelock/fencelock/test/testbinary"
)

// lastRelease is the commit of the previous release, whose clients and members keep
// running while a user upgrades.
const lastRelease = "49333e7"

// buildLastRelease builds a program, or oldclient, from the last release's source.
func buildLastRelease(t *testing.T, program string) (path string) {
	t.Helper()
	dir := t.TempDir()
	source := run(t, nil, "git", "-C", "../..", "archive", lastRelease, "go.mod", "go.sum", "client", "cluster", "cmd", "config", "fencing")
	run(t, source, "tar", "-x", "-C", dir)
	must(t, "copy oldclient", os.CopyFS(filepath.Join(dir, "oldclient"), os.DirFS("oldclient")))
	path = filepath.Join(dir, "program")
	run(t, nil, "go", "build", "-C", dir, "-ldflags=-s -w", "-o", path, "./"+program)
	return path
}

func run(t *testing.T, in []byte, name string, args ...string) []byte {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Stdin = bytes.NewReader(in)
	var text strings.Builder
	cmd.Stderr = &text
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s\nThis test builds the last release, commit %s, from the repository's history. "+
			"It needs git and a full clone: \"git fetch --unshallow\" completes one.", cmd, err, text.String(), lastRelease)
	}
	return out
}

// oldclient is a client of the last release, in a process of its own.
type oldclient struct {
	in  io.Writer
	out *bufio.Reader
}

func (p *oldclient) ask(words ...any) (string, error) {
	if _, err := fmt.Fprintln(p.in, words...); err != nil {
		return "", err
	}
	answer, err := p.out.ReadString('\n')
	if err == nil && strings.HasPrefix(answer, "error: ") {
		err = fmt.Errorf("the last release: %s", answer)
	}
	return strings.TrimSpace(answer), err
}

// Clients of the last release and of this one, and those of etcd, work side by side.
func TestUpgrade(t *testing.T) {
	path, s := buildLastRelease(t, "oldclient"), start(t, "fencelock")
	begin := func(t *testing.T) *oldclient {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), path, s.endpoint)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		in, err := cmd.StdinPipe()
		must(t, "pipe", err)
		out, err := cmd.StdoutPipe()
		must(t, "start a client of the last release", errors.Join(err, cmd.Start()))
		t.Cleanup(func() { _ = cmd.Wait() })
		return &oldclient{in: in, out: bufio.NewReader(out)}
	}
	t.Run("one queue", func(t *testing.T) {
		before := way{"the last release", func(t *testing.T, _ server, name string) acquire {
			old := begin(t)
			return func(context.Context) (release, error) {
				return func(context.Context) error { return second(old.ask("unlock")) }, second(old.ask("lock", name))
			}
		}}
		inTurn(t, s, []way{ours, before, foreign[0], foreign[2]})
	})
	t.Run("one record", func(t *testing.T) {
		const rounds, each = 60, 2
		var counting sync.WaitGroup
		for range each {
			old, c := begin(t), s.client(t, "")
			counting.Go(func() {
				for range rounds {
					if err := errors.Join(second(old.ask("lock", "counter")), second(old.ask("add")), second(old.ask("unlock"))); err != nil {
						t.Error(err)
					}
				}
			})
			counting.Go(func() {
				for i := range rounds {
					if err := count(c, i%2 == 0); err != nil {
						t.Errorf("this release: %v", err)
					}
				}
			})
		}
		counting.Wait()
		mustCount(t, s.client(t, ""), "counter", 2*each*rounds, 0)
	})
	t.Run("sequencers handed over", func(t *testing.T) { serveEachOther(t, s, begin(t)) })
	t.Run("locks listed", func(t *testing.T) {
		c := s.client(t, "")
		hold(t, c, "listed/1")
		hold(t, c, "listed/2")
		if got, err := begin(t).ask("list", "listed/"); got != "listed/1 listed/2" || err != nil {
			t.Errorf("the last release lists %q, %v, want both locks and nothing else", got, err)
		}
	})
}

// count adds one to the record, with Update or under a lock.
func count(c *client.Client, update bool) error {
	ctx := context.Background()
	if update {
		return c.Update(ctx, "counter", func(_ context.Context, tx *client.Tx) error {
			old, err := tx.Get("n")
			if err != nil {
				return err
			}
			return tx.Put("n", next(old))
		})
	}
	l, err := c.Lock(ctx, "counter")
	if err != nil {
		return err
	}
	defer l.Release()
	return add(ctx, l.KV())
}

func add(ctx context.Context, records *kv.KV) error {
	old, err := records.Get(ctx, "n")
	if err != nil {
		return err
	}
	return second(records.Put(ctx, "n", next(old.Value)))
}

func next(old []byte) []byte {
	n, _ := strconv.Atoi(string(old))
	return []byte(strconv.Itoa(n + 1))
}

func mustCount(t *testing.T, c *client.Client, lock string, acknowledged, uncertain int) {
	t.Helper()
	record, err := c.Peek(soon(t), lock, "n")
	must(t, "read the record", err)
	if got, _ := strconv.Atoi(string(record.Value)); got < acknowledged || got > acknowledged+uncertain {
		t.Errorf("counted %q, want %d and at most %d more", record.Value, acknowledged, uncertain)
	}
}

// serveEachOther has each release's holder hand its sequencer to a service of the other
// release and take turns writing with it. After the unlock, the service is refused.
func serveEachOther(t *testing.T, s server, old *oldclient) {
	c, want := s.client(t, ""), 0
	both := func(holder, service, unlock func() error) {
		for i := range 6 {
			must(t, "write", []func() error{holder, service, service}[i%3]())
			want++
		}
		must(t, "unlock", unlock())
		if service() == nil {
			t.Error("a service writes on when the lock was given back")
		}
	}
	for range 3 {
		l := hold(t, c, "shared")
		both(func() error { return add(soon(t), l.KV()) },
			func() error { return second(old.ask("serve", l.Sequencer())) },
			func() error { return l.Unlock(soon(t)) })

		text, err := old.ask("lock", "shared")
		must(t, "lock", err)
		seq, err := fencing.ParseSequencer(text)
		must(t, "the sequencer", err)
		records, err := c.KV(seq)
		must(t, "the store", err)
		both(func() error { return second(old.ask("add")) },
			func() error { return add(soon(t), records) },
			func() error { return second(old.ask("unlock")) })
	}
	mustCount(t, c, "shared", want, 0)
}

// clientLoad keeps incrementing a record from four goroutines.
type clientLoad struct {
	acknowledged, uncertain atomic.Int64
	stop                    func()
}

func startLoad(t *testing.T, c *client.Client) *clientLoad {
	ctx, cancel := context.WithCancel(t.Context())
	var updates sync.WaitGroup
	l := &clientLoad{stop: func() { cancel(); updates.Wait() }}
	for i := range 4 {
		updates.Go(func() {
			for ctx.Err() == nil {
				switch err := count(c, i%2 == 0); {
				case err == nil:
					l.acknowledged.Add(1)
				case errors.Is(err, client.ErrUncertain):
					l.uncertain.Add(1)
				case !errors.Is(err, client.ErrUnavailable):
					t.Errorf("an update during the upgrade: %v", err)
				}
			}
		})
	}
	return l
}

func (l *clientLoad) mustGoOn(t *testing.T) {
	t.Helper()
	least := l.acknowledged.Load() + 20
	require.Eventually(t, limit, poll, "the load goes on", func() bool { return l.acknowledged.Load() >= least })
}

// A cluster of the last release gets a rolling upgrade while clients update a record
// and one holds a lock. Then one member is downgraded. No acknowledged write is lost.
func TestRollingUpgrade(t *testing.T) {
	old, now, dir := buildLastRelease(t, "cmd/fencelock"), testbinary.Path(), t.TempDir()
	var peers, endpoints []string
	for _, host := range world.Loopback(3, 0).Members {
		peers, endpoints = append(peers, host.Address+":2380"), append(endpoints, host.Address+":2379")
	}
	members := make([]*world.Process, len(peers))
	begin := func(program string, i int) {
		members[i] = launch(t, exec.Command(program, "server", "--peers", strings.Join(peers, ","), "--name", peers[i],
			"--listen-client", endpoints[i], "--listen-metrics", "off", "--data-dir", filepath.Join(dir, fmt.Sprint(i))))
	}
	mustServe := func(i int) {
		require.Eventually(t, limit, poll, "a member is ready", func() bool { return strings.Contains(members[i].Text(), "ready name=") })
	}
	for i := range members {
		begin(old, i)
	}
	for i := range members {
		mustServe(i)
	}
	c := connect(t, client.Config{Endpoints: endpoints})
	held := hold(t, c, "held")
	load := startLoad(t, c)
	replace := func(i int, program string) {
		load.mustGoOn(t)
		must(t, "stop a member", members[i].Signal(syscall.SIGTERM))
		<-members[i].Ended()
		load.mustGoOn(t)
		begin(program, i)
		mustServe(i)
	}
	for i := range members {
		replace(i, now)
	}
	replace(0, old) // and back
	load.mustGoOn(t)
	load.stop()
	mustCount(t, c, "counter", int(load.acknowledged.Load()), int(load.uncertain.Load()))
	must(t, "the lock that was held all the time", held.Err())
	unlock(t, held)
	if next := hold(t, c, "held"); next.Token() <= held.Token() {
		t.Errorf("token %v after %v: it must rise", next.Token(), held.Token())
	}
}
