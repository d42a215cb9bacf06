// Package traffic implements the client processes of a chaos run. They take locks, read
// and write the data behind them, and record every call and its outcome.
//
// A process has one client, and one task per target and workload that repeatedly takes the
// lock TARGET/WORKLOAD/0, contending with all other processes. Each hold has a few rounds:
//
//	read ── think ── write        a pause while thinking makes the write late
//
// The tasks of the workloads accounts and partitions have several locks each, see accounts.go and managed.go.
// The workloads crowd and readers have many tasks for one lock, see crowd.go.
// Some transfers between accounts use the HTTP API, see http_transfer.go.
//
// # Targets
//
//	control  one JSON file for each guard, replaced by rename; no fence. It is a naive
//	         application: it reads the file once in a hold, because no other client should
//	         change it, and does not check whether it still holds the lock
//	kv       fencing/kv, through the lock's own handle, or through one that has only the
//	         sequencer and knows no deadline
//	sql      sqlfence, a transaction for each operation; the table is under Protect
//	redis    redisfence, a handle for each hold; some operations get one of their own, if
//	         the hold has no write with an unknown outcome
//	file     filefence, one JSON file for each guard
//
// With kv's own handle, the client itself refuses operations that come too late. All
// others ignore the clock, so late operations reach the fence.
//
// # What is stored
//
// A register contains "NUMBER IDENTITY": the counter and its value, the chapter, or an
// account and its balance. A list contains its items as JSON, and an element of the set
// contains itself. In addition to what package history describes, a Get of the counter
// has the number in Sum, and Add, Delete and List of the set have no Key.
//
// A document of control or file keeps the last four lists. The oldest one is removed when
// a new one begins; the client that begins the new list reads the oldest one first.
//
// # Unknown writes
//
// A write is Unknown if its fence returns [fencing.ErrUncertain], and only then: every
// package promises that nothing was written after any other error. No Unknown write takes
// effect after a later operation of the same hold was acknowledged:
//
//	kv     the handle first rewrites the fence (the barrier), so that etcd refuses
//	       requests that are still in flight; a hold uses one handle
//	HTTP   the holder retries the write until it is decided, before it uses any of
//	       the write's locks again
//	sql    the transaction locks the row of its fence until its outcome is decided, and
//	       the guard's next transaction waits for that row
//	redis  requests contain the fence's version, and the handle first changes it;
//	       from then on, a hold uses one handle, which sends each script once
//	file   when the call returns, the write has been done, or never will be; only
//	       whether it survives a power failure is unknown, until the next write
//
// The same is true of control, because rename(2) is complete when it returns.
package traffic

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// Config configures a client process; `chaos client` reads it as JSON from stdin.
type Config struct {
	Client    string          // name of the process's life, "c3.1": client 3, first life; the identities of written values begin with it
	History   string          // the history file to create
	Endpoints []string        // the addresses of the members, or of the proxies in front of them
	APIs      []string        // the URLs of the HTTP API, of which the first is asked first; without any, it is not used
	TLS       client.TLSFiles // the zero value disables TLS
	TTL       time.Duration   // the session's TTL, which the client rounds up to whole seconds

	Seed      uint64   // seeds all random choices, together with Client
	Targets   []string // some of history.AllTargets()
	Workloads []string // some of history.AllWorkloads()

	Postgres string // data source name of PostgreSQL, for sql
	Redis    string // unix socket of Redis, for redis
	S3       string // unix socket of an object store, for s3
	Folder   string // directory for the files of control and file; created if missing

	Think time.Duration // maximum time between a read and the write that follows from it
	Hasty time.Duration // some operations time out after this, well before the session ends; 0: none
	Final bool          // take each lock once, read all its data, and exit

	ReadBack bool // like Final, but while other clients are working

	Locks Locks `json:"-"` // another lock service to use; nil means fencelock
	Sim   *Sim  `json:"-"` // nil in a real process
}

// pausePerLock is the longest pause between a task's acquisitions, per lock. It keeps five
// processes at about 600 operations a second, however many locks there are. With three
// members on two cores, the members and the clients each used 0.3 cores.
const pausePerLock = 100 * time.Millisecond

func (c Config) pause() time.Duration {
	if c.Sim != nil {
		return c.Sim.Pause
	}
	var pause time.Duration
	for _, target := range c.Targets {
		pause += time.Duration(len(WorkloadsOn(target, c.Workloads))) * pausePerLock
	}
	return pause
}

// WorkloadsOn returns the subset of workloads that can run on a target.
func WorkloadsOn(target string, workloads []string) []string {
	return slices.DeleteFunc(slices.Clone(workloads), func(w string) bool {
		return target != kvTarget && !slices.Contains(history.Workloads(), w)
	})
}

// exitTimeout is how long a process may take to end after it was asked to: the current
// operation (opTimeout), the expiry of a lease of a few seconds, Close, and leakWait.
const exitTimeout = 15 * time.Second

// Main runs the traffic in cfg until ctx ends, or until a reader has read all data. It
// then releases all holds, closes everything, and records any leaks as the last event. An
// error means that the history cannot be trusted or the process could not finish.
func Main(ctx context.Context, cfg Config) error {
	if cfg.Sim != nil { // the simulator notices a process that does not end
		return runProcess(ctx, cfg)
	}

	done := make(chan error, 1)
	go func() { done <- runProcess(ctx, cfg) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}

	select {
	case err := <-done:
		return err
	case <-time.After(exitTimeout):
		return fmt.Errorf("traffic: %s is still running %v after it was asked to exit:\n%s", cfg.Client, exitTimeout, stacks())
	}
}

// runProcess runs one life of a client process, from its first event to its last.
func runProcess(ctx context.Context, cfg Config) (err error) {
	if err := os.MkdirAll(cfg.Folder, 0o755); err != nil {
		return err
	}
	w, err := history.Create(cfg.History, cfg.Client)
	if err != nil {
		return fmt.Errorf("history: %w", err)
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	if cfg.Sim != nil {
		w.Revision = cfg.Sim.Revision
	}

	goroutines, files := inUse()
	p, err := newProcess(cfg, w)
	if err != nil {
		return err
	}

	switch {
	case cfg.Final:
		err = p.readEverything(ctx)
	case cfg.ReadBack:
		err = p.readBack(ctx)
	default:
		p.work(ctx)
	}

	if cfg.Sim != nil { // a simulated process shares goroutines and files with all the others
		cfg.Sim.Idle()
		_ = p.close() // see recordLeaks
		return err
	}
	recordLeaks(w, goroutines, files, p.close())
	return err
}

func stacks() []byte {
	text := make([]byte, 1<<16)
	return text[:runtime.Stack(text, true)]
}

// Settle sets e's outcome from err. Every fence promises that an error other than
// [fencing.ErrUncertain] means nothing was written. An unanswered read has read nothing.
func Settle(e *history.Event, err error) {
	var stale *fencing.StaleError
	switch reads := e.Kind == history.Get || e.Kind == history.List; {
	case err == nil:
		e.Outcome = history.OK
	case !reads && errors.Is(err, fencing.ErrUncertain):
		e.Outcome, e.Reason = history.Unknown, err.Error()
	case e.Kind == history.Acquire || e.Kind == history.Step:
		e.Outcome, e.Reason = history.Failed, err.Error()
		if locked, ok := errors.AsType[*client.LockedError](err); ok && locked.Holder.Lock == e.Lock { // not another lock of a set
			e.Claim = int64(locked.Holder.Token)
		}
	case errors.As(err, &stale):
		e.Outcome, e.Reason, e.Highest = history.Refused, history.Stale, int64(stale.Highest)
	case errors.Is(err, client.ErrLost):
		e.Outcome, e.Reason = history.Refused, history.Gone
	case errors.Is(err, fencing.ErrNotHeld):
		e.Outcome, e.Reason = history.Refused, history.NotHeld
	case errors.Is(err, fencing.ErrNotIssued):
		e.Outcome, e.Reason = history.Refused, history.NotIssued
	default:
		e.Outcome, e.Reason = history.Failed, err.Error()
	}
}

// leakWait is how long goroutines and files may outlive Close while connections shut down.
const (
	leakWait         = 5 * time.Second
	leakPollInterval = 20 * time.Millisecond
)

// inUse returns how many goroutines and open files the process has.
func inUse() (goroutines, files int) {
	open, _ := os.ReadDir("/proc/self/fd") // without /proc, there is nothing to compare
	return runtime.NumGoroutine(), len(open)
}

// recordLeaks records what is open now but was not at the start. closing, the result of
// Close, is not a failure: a client that reaches no member leaves its claims to expire.
func recordLeaks(log *history.Writer, goroutines, files int, closing error) {
	e := log.Call(history.Event{Kind: history.Leaks})
	e.Outcome = history.OK
	if closing != nil {
		e.Reason = closing.Error()
	}

	for deadline := time.Now().Add(leakWait); ; time.Sleep(leakPollInterval) {
		g, f := inUse()
		e.Goroutines, e.Files = max(0, g-goroutines), max(0, f-files)
		if e.Goroutines+e.Files == 0 {
			break
		}
		if time.Now().After(deadline) {
			e.Reason = string(stacks())
			break
		}
	}
	log.Return(e)
}
