package demo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
)

// scene is one of the four runs to play.
type scene struct {
	name   string // lateWriter or crossing
	fenced bool
}

const (
	lateWriter = "late-writer"
	crossing   = "crossing"
)

func scenes() []scene {
	return []scene{{lateWriter, false}, {lateWriter, true}, {crossing, false}, {crossing, true}}
}

func (s scene) String() string {
	if s.fenced {
		return s.name + ", fenced"
	}
	return s.name + ", unfenced"
}

// event is an event in a run.
type event struct {
	Who     string
	Kind    kind
	Token   fencing.Token `json:",omitzero"`
	Balance int           // the balance that was read or is to be written
	Highest fencing.Token `json:",omitzero"` // the token of the fence that refused the write
	At      time.Duration // since the run began
}

type kind string

const (
	reads     kind = "reads" // right after taking the lock
	stops     kind = "stops" // before its write
	wakes     kind = "wakes"
	writes    kind = "writes" // after the write was acknowledged
	isRefused kind = "refused"
)

// run is the state of a scene that is being played. After an error, its methods do
// nothing.
type run struct {
	ctx     context.Context
	start   time.Time
	job     job
	command []string
	events  []event
	err     error
}

// actor is a worker process from the demo's point of view.
type actor struct {
	name   string
	cmd    *exec.Cmd
	events *json.Decoder
	stderr bytes.Buffer
}

// play plays a scene. Its workers have ended when it returns.
func play(ctx context.Context, s scene, c *client.Client, command []string, dir string) (Result, error) {
	runtime.LockOSThread() // PDEATHSIG is sent when the thread that started the process ends
	defer runtime.UnlockOSThread()
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("timed out after %v", limit))
	defer cancel()
	r := &run{ctx: ctx, start: time.Now(), command: command, job: job{Endpoints: c.Etcd().Endpoints(), Lock: "accounts/" + s.String()}}
	if !s.fenced {
		r.job.File = filepath.Join(dir, s.name)
	}
	r.err = r.open(c)
	a := r.hire("A", addA, true)
	r.await(a, stops)
	b := r.hire("B", addB, s.name == crossing)
	if s.name == crossing {
		r.await(b, stops)
		r.wake(a)
		r.wake(b)
	} else {
		r.await(b, writes)
		r.wake(a)
	}
	r.end(a)
	r.end(b)
	if r.err != nil {
		return Result{}, r.err
	}
	balance, err := r.balance(c)
	return resultOf(s, r.events, balance), err
}

// open writes the opening balance.
func (r *run) open(c *client.Client) error {
	text := []byte(strconv.Itoa(opening))
	if r.job.File != "" {
		return os.WriteFile(r.job.File, text, 0o600)
	}
	return c.Update(r.ctx, r.job.Lock, func(_ context.Context, tx *client.Tx) error { return tx.Put(balanceKey, text) })
}

// balance reads the balance without taking the lock.
func (r *run) balance(c *client.Client) (int, error) {
	if r.job.File != "" {
		return readFile(r.job.File)
	}
	record, err := c.Peek(r.ctx, r.job.Lock, balanceKey)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(record.Value))
}

// hire starts a worker.
func (r *run) hire(name string, add int, stop bool) *actor {
	if r.err != nil {
		return nil
	}
	j := r.job
	j.Name, j.Add, j.Stop = name, add, stop
	text, err := json.Marshal(j)
	a := &actor{name: name, cmd: exec.CommandContext(r.ctx, r.command[0], r.command[1:]...)}
	a.cmd.Stdin, a.cmd.Stderr = bytes.NewReader(text), &a.stderr
	setProcessGroup(a.cmd)
	out, piping := a.cmd.StdoutPipe()
	a.events = json.NewDecoder(out)
	if r.err = errors.Join(err, piping, a.cmd.Start()); r.err != nil {
		r.err = fmt.Errorf("start worker %s: %w", name, r.err)
	}
	return a
}

// await returns when a worker reports one of these kinds of events.
func (r *run) await(a *actor, kinds ...kind) {
	for r.err == nil {
		var e event
		if err := a.events.Decode(&e); err != nil {
			if !errors.Is(err, io.EOF) { // the worker is still running
				_ = a.cmd.Process.Kill()
			}
			r.err = fmt.Errorf("worker %s ended too early: %w", a.name, cmp.Or(context.Cause(r.ctx), a.wait(), err))
			return
		}
		e.At = time.Since(r.start)
		r.events = append(r.events, e)
		if slices.Contains(kinds, e.Kind) {
			return
		}
	}
}

// wake continues a stopped worker, and returns when its write was accepted or refused. On
// a busy machine, a worker may stop only some time after it has said so, and the signal
// would come too early. So wake repeats it.
func (r *run) wake(a *actor) {
	if r.err != nil {
		return
	}
	r.events = append(r.events, event{Who: a.name, Kind: wakes, At: time.Since(r.start)})
	woken := make(chan struct{})
	defer close(woken)
	go func() {
		for again := time.Tick(20 * time.Millisecond); ; {
			_ = a.cmd.Process.Signal(wakeUp)
			select {
			case <-woken:
				return
			case <-again:
			}
		}
	}()
	r.await(a, writes, isRefused)
}

// end waits for a worker, which starts over if it was refused. After an error, it kills
// the worker.
func (r *run) end(a *actor) {
	if a == nil || a.cmd.Process == nil {
		return
	}
	if r.err != nil {
		_ = a.cmd.Process.Kill()
		_ = a.cmd.Wait()
		return
	}
	own := slices.DeleteFunc(slices.Clone(r.events), func(e event) bool { return e.Who != a.name })
	if own[len(own)-1].Kind == isRefused {
		r.await(a, writes)
	}
	if err := a.wait(); r.err == nil && err != nil {
		r.err = fmt.Errorf("worker %s: %w", a.name, err)
	}
}

// wait returns the worker's error with its output on standard error.
func (a *actor) wait() error {
	if err := a.cmd.Wait(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(a.stderr.String()))
	}
	return nil
}
