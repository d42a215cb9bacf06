//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/clock"
	"github.com/fencelock/fencelock/test/faults/chaos/faults"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/report"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

// scenario is one run, from the start of its world to the results.
type scenario struct {
	options
	folder string
	began  time.Time
	world  *world.World

	nemesis    *nemesis
	done       []history.Fault  // the faults injected so far
	notes      []string         // what a reader should know besides the results of the checks
	samples    []history.Sample // one after each round
	start, end history.Facts

	follower  *history.Follower       // reads the clients' histories
	latest    map[string]history.Time // the latest acknowledged operation on data, by target
	granted   map[string]history.Time // the latest grant, by lock; see awaitRegrants
	committed bool                    // whether a transfer over HTTP has been acknowledged
}

// run performs a whole run and returns an error if it fails.
func run(ctx context.Context, opts options) (err error) {
	s := &scenario{options: opts, began: time.Now(), follower: history.NewFollower(),
		latest: map[string]history.Time{}, granted: map[string]history.Time{}}
	if err := s.openFolder(); err != nil {
		return err
	}
	defer func() {
		switch {
		case s.keep != "":
		case err != nil && len(s.done) > 0: // a rare failure may not happen again
			err = fmt.Errorf("%w\nThe histories are in %s until the next run starts", err, s.folder)
		default:
			os.RemoveAll(s.folder)
		}
	}()

	// Find out before the run, not after it, whether the reports can be written.
	none := func(io.Writer, report.Run) error { return nil }
	if err := errors.Join(write(s.html, report.Run{}, none), write(s.json, report.Run{}, none)); err != nil {
		return err
	}

	fmt.Println(opts.repeat)
	if err := s.build(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.world.Close()) }()

	runErr := s.runFaults(ctx)
	return s.check(errors.Join(runErr, s.finish()))
}

// openFolder creates the directory for histories and logs. A directory given with -keep
// must be empty, because another run's files would be mistaken for this run's.
func (s *scenario) openFolder() (err error) {
	if s.keep == "" {
		// Named like the world's directory, so the next run removes it if this one fails or is killed.
		s.folder, err = os.MkdirTemp("", fmt.Sprintf("%s%d-run-", world.FolderPrefix, os.Getpid()))
		return err
	}

	if s.folder, err = filepath.Abs(s.keep); err != nil { // commands run in other directories
		return err
	}
	if err := os.MkdirAll(s.folder, 0o755); err != nil {
		return err
	}

	entries, err := os.ReadDir(s.folder)
	if err == nil && len(entries) > 0 {
		err = fmt.Errorf("-keep %s: directory is not empty", s.keep)
	}
	return err
}

// build compiles the members' program and creates the world. Clients run this program,
// which is built again if they need clocks that can be set.
func (s *scenario) build(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	var clocks clock.Clocks
	if s.clock {
		clocks = clock.Clocks(filepath.Join(s.folder, "clocks"))
		if s.overlay, err = clocks.Overlay(); err != nil {
			return err
		}
		if self, err = world.Build(ctx, s.folder, s.overlay, "test/faults/chaos"); err != nil {
			return err
		}
	}

	binary, err := world.Build(ctx, s.folder, s.overlay, world.Program)
	if err != nil {
		return err
	}
	s.world, err = world.New(ctx, world.Options{
		Folder:  s.folder,
		Clients: s.clients,
		Binary:  binary,
		Self:    self,
		Clocks:  clocks,
		Secure:  s.secure,
		Idle:    s.idle,
		Traffic: traffic.Config{
			TTL:       s.ttl,
			Seed:      s.seed,
			Targets:   s.targets,
			Workloads: s.workloads,
			Think:     40 * time.Millisecond,
			Hasty:     250 * time.Millisecond,
		},
	})
	if err != nil {
		return err
	}

	if err := s.selectKinds(); err != nil {
		return errors.Join(err, s.world.Close())
	}
	return nil
}

// selectKinds selects the requested kinds that this machine can run. It adds one note for each
// missing requirement, with the kinds that need it.
func (s *scenario) selectKinds() error {
	lacking := map[string][]string{}
	kinds := s.kinds()
	kinds = slices.DeleteFunc(kinds, func(k faults.Kind) bool {
		i := slices.IndexFunc(k.Needs, func(need string) bool { return !s.world.Has(need) })
		if i >= 0 {
			lacking[k.Needs[i]] = append(lacking[k.Needs[i]], k.Name)
		}
		return i >= 0
	})

	for _, need := range slices.Sorted(maps.Keys(lacking)) {
		way := map[string]string{
			"namespaces": "network namespaces (run as root)",
			"loop":       "disk images (run as root, on a machine with loop devices)",
			"strace":     "strace (install it and allow tracing)",
			"clock":      "settable clocks (pass -clock)",
		}[need]
		s.notes = append(s.notes, fmt.Sprintf("not run, kinds that need %s: %d: %s",
			way, len(lacking[need]), strings.Join(lacking[need], ", ")))
	}

	if len(kinds) == 0 {
		return fmt.Errorf("no kind of fault is left to run, see -list; %s", strings.Join(s.notes, "; "))
	}
	delete(lacking, "clock") // the machine has clocks: this is left out by choice
	if s.strict && len(lacking) > 0 {
		return errors.New("-strict: " + strings.Join(s.notes, "; "))
	}

	s.nemesis = newNemesis(s.seed, kinds, s.together)
	return nil
}

// runFaults starts the clients, and injects rounds of faults until the time is up or a round fails.
func (s *scenario) runFaults(ctx context.Context) (err error) {
	within, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if s.start, err = s.world.Facts(within); err != nil {
		return err
	}

	for _, c := range s.world.Clients {
		if err := c.Start(); err != nil {
			return err
		}
	}
	for _, h := range s.world.Idle {
		if err := h.Start(); err != nil {
			return err
		}
	}
	if err := errors.Join(s.awaitService(within, 0), s.awaitHTTPTransfer(within), s.world.AwaitIdleHolders(within)); err != nil {
		return fmt.Errorf("before any fault: %w", err)
	}

	ctx, stop := context.WithTimeout(ctx, time.Duration(s.minutes*float64(time.Minute)))
	defer stop()
	for number := 1; err == nil && ctx.Err() == nil; number++ {
		err = s.round(number, s.nemesis.round())
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		s.notes = append(s.notes, "interrupted before the end")
	}
	return err
}

// histories returns the files of all client processes so far, including the reader.
func (s *scenario) histories() []string {
	var paths []string
	for _, c := range s.world.Clients {
		paths = append(paths, c.Histories()...)
	}
	return append(paths, s.world.Reader.Histories()...)
}

// finish stops the clients cleanly, reads everything, and gives leftovers some time to disappear.
func (s *scenario) finish() error {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()

	for _, h := range s.world.Idle {
		_ = h.Stop() // a holder that is still there shows as a leftover claim
	}

	ends := make([]error, len(s.world.Clients))
	var ending sync.WaitGroup
	for i, c := range s.world.Clients {
		ending.Go(func() { ends[i] = c.Finish(ctx) })
	}
	ending.Wait()

	err := s.world.Final(ctx)
	return errors.Join(errors.Join(ends...), err, s.awaitCleanup(ctx))
}

// awaitCleanup waits for things that end by themselves: leases of killed clients, and connections
// whose other end has vanished, which TCP's keep-alive finds.
func (s *scenario) awaitCleanup(ctx context.Context) error {
	const keepAlive = 45 * time.Second // members start probing after 30 s of silence
	within, cancel := context.WithTimeout(ctx, max(3*s.ttl+election, keepAlive))
	defer cancel()

	err := errors.New("nothing was read")
	_ = world.Until(within, func() error {
		var facts history.Facts
		if facts, err = s.world.Facts(ctx); err != nil {
			return world.Permanent{Err: err}
		}
		s.end = facts
		if left := checks.LeftOver(s.start, s.end); len(left) > 0 {
			return errors.New(left[0]) // the checks report it
		}
		return nil
	})
	return err
}

// election is the longest time from the leader's last message to the next election.
const election = 2 * time.Second

// check runs the checks on the history, and writes the reports. runErr is the error that aborted the run, if any.
func (s *scenario) check(runErr error) error {
	if err := s.follower.Poll(s.histories(), func(history.Op) {}); err != nil {
		return errors.Join(runErr, err)
	}

	in := checks.Input{Faults: s.done, Samples: s.samples, Start: s.start, End: s.end, TTL: s.ttl, Election: election,
		Idle: s.world.IdleHolds(), IdleTTL: world.IdleTTL}
	text, err := json.MarshalIndent(in, "", "\t") // what the checks need besides the histories
	if err = errors.Join(err, os.WriteFile(filepath.Join(s.folder, "faults.json"), text, 0o644)); err != nil {
		return errors.Join(runErr, err)
	}
	in.Ops = s.follower.Ops()

	found := report.Run{
		Command: s.repeat,
		Seed:    s.seed,
		Began:   s.began,
		TTL:     s.ttl,
		Ops:     in.Ops,
		Faults:  s.done,
		Notes:   s.notes,
		Samples: s.samples,
		Start:   history.Now(),
		End:     history.Now(),
		Losses:  checks.Losses(in),
	}
	if len(in.Ops) > 0 {
		found.Start = in.Ops[0].Call
	}
	if runErr != nil {
		found.Checks = append(found.Checks, checks.Result{Name: "the run completed", What: "everything was started, healed and shut down",
			Counted: 1, Wrong: 1, Violations: []checks.Violation{{Text: runErr.Error()}}})
	}
	found.Checks = append(found.Checks, checks.Run(in)...)

	report.Text(os.Stdout, found)
	if err := errors.Join(write(s.html, found, report.HTML), write(s.json, found, report.JSON)); err != nil {
		return err
	}
	if !found.Passed() {
		return errors.New("the run failed, see above")
	}
	return nil
}

// write writes the report in one format, if that was requested.
func write(path string, found report.Run, form func(io.Writer, report.Run) error) error {
	if path == "" {
		return nil
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(form(f, found), f.Close())
}
