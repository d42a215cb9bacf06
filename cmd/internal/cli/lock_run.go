package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/supervisor"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
)

// holding is an acquired lock with its plan.
type holding struct {
	held
	plan *lockPlan
	ttl  time.Duration // of the session, as granted

	reserved *reservation // nil without --at-least
}

// run runs the command, and releases the lock when the command has ended. It writes
// nothing before that, because standard error may block.
func (h *holding) run(a *app, signals *signals) error {
	in, out, errors, err := a.files()
	if err != nil {
		return err
	}
	result, err := supervisor.Run(supervisor.Config{
		Command: *h.plan.command,
		Env:     environment(slices.Concat(a.Env, h.plan.config.ConnectionEnv()), h.plan.names, h.sequencers),
		Lock:    h.held,
		Grace:   supervisor.Grace(h.plan.grace, h.ttl),
		Signals: signals.c,
		Stdin:   in,
		Stdout:  out,
		Stderr:  errors,
	})
	if err != nil {
		h.reserved.withdraw()
	}
	note, lost := h.free()
	if result.Lost != nil {
		lost = result.Lost
	}
	a.note(append(result.Notes, note)...)
	switch {
	case lost != nil:
		return h.lostError(lost, "the command was terminated, and its work may be incomplete")
	case err != nil:
		return commandError(err)
	}
	return &exitError{code: result.Code}
}

// announced is the output of "lock" without a command.
type announced struct {
	Mode  string          `json:"mode"` // mode of the claims, or modePermit
	Token *fencing.Token  `json:"token,omitempty"`
	Locks []announcedLock `json:"locks"` // in the order of the arguments
	TTL   int64           `json:"ttl_seconds"`
}

type announcedLock struct {
	Name      string             `json:"name"`
	Sequencer *fencing.Sequencer `json:"sequencer,omitempty"`
}

// modePermit is the mode of a semaphore's permit.
const modePermit = "permit"

func (h *holding) announce() announced {
	a := announced{Mode: keys.Exclusive, TTL: int64(h.ttl / time.Second)}
	switch {
	case h.plan.limit > 0:
		a.Mode = modePermit
	case h.plan.shared:
		a.Mode = keys.SharedMode
	}
	for i, name := range h.plan.names {
		one := announcedLock{Name: name}
		if i < len(h.sequencers) {
			one.Sequencer, a.Token = &h.sequencers[i], &h.sequencers[i].Token
		}
		a.Locks = append(a.Locks, one)
	}
	return a
}

// hold prints what is held, and keeps the lock until standard input ends, a signal
// arrives, or the lock is lost.
func (h *holding) hold(a *app, signals *signals) error {
	printing := a.printNow(h.plan.config.Output, h.announce(), h.announcement)
	end := make(chan error, 1)
	go func() { // not waited for: reading standard input may take as long as the process runs
		_, err := io.Copy(io.Discard, a.Stdin)
		end <- err
	}()
	var reading error
	if printing == nil {
		select {
		case reading = <-end:
		case <-signals.c:
		case <-h.Done():
		}
	}
	note, lost := h.free()
	a.note(note)
	if lost != nil {
		return h.lostError(lost, "what it guards may have been changed since")
	}
	return errors.Join(printing, reading)
}

// announcement returns the sequencers, or the name of a lock without any.
func (h *holding) announcement() string {
	if len(h.sequencers) == 0 {
		return h.plan.names[0]
	}
	return oneALine(h.sequencers)
}

// free releases the lock. If the lock was lost before, it returns the reason. An unlock
// with an unknown outcome is only a note, because the lock ends with its session.
func (h *holding) free() (note string, lost error) {
	held, deadline := h.Err(), h.Deadline()
	err := h.unlock(context.Background())
	switch {
	case err == nil:
		return "", nil
	case held != nil:
		return "", held
	case errors.Is(err, client.ErrLost) && time.Now().Before(deadline):
		return "", err // the claim was deleted before
	}
	return fmt.Sprintf("%v; the lock expires after its TTL of %v, which only counts down while the cluster has a majority", err, h.ttl), nil
}

func (h *holding) lostError(lost error, consequence string) error {
	return &exitError{code: codeLost, err: fmt.Errorf("%s: %w; %s", h.plan.what(), lost, consequence)}
}

// held is an acquired lock of any kind.
type held struct {
	supervisor.Holding
	unlock     func(context.Context) error
	sequencers []fencing.Sequencer // in the order of the arguments; none for a shared lock or a permit
}

// what returns a description of the lock for messages.
func (p *lockPlan) what() string {
	switch {
	case len(p.names) > 1:
		return fmt.Sprintf("locks %q", p.names)
	case p.limit > 0:
		return fmt.Sprintf("semaphore %q", p.names[0])
	case p.shared:
		return fmt.Sprintf("shared lock %q", p.names[0])
	}
	return fmt.Sprintf("lock %q", p.names[0])
}

// take acquires the lock.
func (p *lockPlan) take(ctx context.Context, s *client.Session) (held, error) {
	switch {
	case len(p.names) > 1:
		return p.takeAll(ctx, s)
	case p.limit > 0:
		return p.takePermit(ctx, s)
	case p.shared:
		return p.takeShared(ctx, s)
	}
	l, err := s.Acquire(ctx, client.Request{Name: p.names[0], Try: p.try})
	if err != nil {
		return held{}, err
	}
	return held{l, l.Unlock, []fencing.Sequencer{l.Sequencer()}}, nil
}

func (p *lockPlan) takeAll(ctx context.Context, s *client.Session) (held, error) {
	take := s.LockAll
	if p.try {
		take = s.TryLockAll
	}
	l, err := take(ctx, p.names...)
	if err != nil {
		return held{}, err
	}
	h := held{Holding: l, unlock: l.Unlock}
	for _, name := range p.names {
		h.sequencers = append(h.sequencers, l.Sequencer(name))
	}
	return h, nil
}

func (p *lockPlan) takeShared(ctx context.Context, s *client.Session) (held, error) {
	take := s.LockShared
	if p.try {
		take = s.TryLockShared
	}
	l, err := take(ctx, p.names[0])
	if err != nil {
		return held{}, err
	}
	return held{Holding: l, unlock: l.Unlock}, nil
}

func (p *lockPlan) takePermit(ctx context.Context, s *client.Session) (held, error) {
	semaphore := s.Semaphore(p.names[0], p.limit)
	take := semaphore.Acquire
	if p.try {
		take = semaphore.TryAcquire
	}
	permit, err := take(ctx)
	if err != nil {
		return held{}, err
	}
	return held{Holding: permit, unlock: permit.Release}, nil
}

// These are the variables that "fencelock lock" sets for its command. "fencelock kv"
// reads the sequencers.
const (
	lockVariable       = "FENCELOCK_LOCK"
	tokenVariable      = "FENCELOCK_TOKEN"
	sequencerVariable  = "FENCELOCK_SEQUENCER"
	sequencersVariable = "FENCELOCK_SEQUENCERS" // of several locks, one per line
)

// environment returns the command's environment. It replaces the variables of an outer
// "fencelock lock".
func environment(env, names []string, sequencers []fencing.Sequencer) []string {
	env = slices.DeleteFunc(slices.Clone(env), isOutput)
	switch {
	case len(names) > 1: // the claims have the same token
		return append(env, tokenVariable+"="+sequencers[0].Token.String(), sequencersVariable+"="+oneALine(sequencers))
	case len(sequencers) == 0:
		return append(env, lockVariable+"="+names[0])
	}
	return append(env,
		lockVariable+"="+names[0],
		tokenVariable+"="+sequencers[0].Token.String(),
		sequencerVariable+"="+sequencers[0].String())
}

func isOutput(entry string) bool {
	name, _, _ := strings.Cut(entry, "=")
	return slices.Contains([]string{lockVariable, tokenVariable, sequencerVariable, sequencersVariable}, name)
}

func oneALine(sequencers []fencing.Sequencer) string {
	var lines []string
	for _, s := range sequencers {
		lines = append(lines, s.String())
	}
	return strings.Join(lines, "\n")
}

// signals collects the signals sent to fencelock, from before the wait for the lock
// until after its release, so that none is missed.
type signals struct{ c chan os.Signal }

// notify starts to collect signals. Ignored ones stay ignored, such as SIGHUP under
// nohup.
func notify() *signals {
	s := &signals{c: make(chan os.Signal, 32)}
	for _, one := range supervisor.Forwarded() {
		if !signal.Ignored(one) {
			signal.Notify(s.c, one)
		}
	}
	return s
}

func (s *signals) stop() { signal.Stop(s.c) }

// cancel cancels ctx with an *interruption when a signal comes.
func (s *signals) cancel(ctx context.Context, cancel context.CancelCauseFunc, what string) *sync.WaitGroup {
	var listening sync.WaitGroup
	listening.Go(func() {
		select {
		case by := <-s.c:
			cancel(&interruption{what: what, by: by.(syscall.Signal)})
		case <-ctx.Done():
		}
	})
	return &listening
}

// interruption is a signal that ended the wait for a lock.
type interruption struct {
	what string // the lock that was waited for
	by   syscall.Signal
}

func (i *interruption) Error() string {
	return fmt.Sprintf("%s: the wait was interrupted by a signal (%v)", i.what, i.by)
}

// code returns the exit code that a shell reports for a process killed by the signal.
func (i *interruption) code() int { return 128 + int(i.by) }

// newGateCommand returns the hidden command through which "lock" starts its command.
func newGateCommand() *cobra.Command {
	return &cobra.Command{
		Use:                supervisor.GateCommand,
		Short:              "Become the command of a lock, when told to",
		Hidden:             true,
		DisableFlagParsing: true,
		RunE:               func(_ *cobra.Command, args []string) error { return supervisor.Gate(args) },
	}
}

// newKeeperCommand returns the hidden command that kills the command of "lock" if
// fencelock is killed.
func newKeeperCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:    supervisor.KeeperCommand,
		Short:  "End the command of a lock when its fencelock has died",
		Hidden: true,
		Args:   arguments(0, 0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			line, ok := a.Stdin.(*os.File)
			if !ok {
				return errors.New("standard input is not a file")
			}
			return supervisor.Keeper(line)
		},
	}
}
