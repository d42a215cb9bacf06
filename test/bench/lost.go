package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/checks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/report"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
)

const (
	shortTTL      = 2 * time.Second  // TTL of locks whose holders pause, the minimum that etcd allows
	recoveryTime  = 2 * time.Second  // the pause between rounds
	stopTime      = 6 * time.Second  // how long a client or a server is stopped
	externalPause = 10 * time.Second // replaces stopTime with the user's own servers, which may not allow so short a TTL
)

// subject is a lock service under test, and the place where its data is stored.
type subject struct {
	name string
	flag string // the flag that points to the user's own server, if there is one

	start func(ctx context.Context, s *deployment)
	dial  dialer                               // nil means fencelock's client
	clean func(endpoints []string, run string) // if set, removes what the locks leave in the user's own servers

	fence      string // the fenced target of package traffic that stores the data, if any
	storesData bool   // the data is in the service, not in a file
}

// subjects are in the order of the report.
func subjects() []subject {
	startEtcd := mutexService(false).start
	return []subject{
		{name: "fencelock, with the fenced key-value store", start: startFencelock, fence: "kv"},
		{name: "fencelock, with filefence", start: startFencelock, fence: "file"},
		{name: "fencelock's lock alone", start: startFencelock},
		{name: "etcd Mutex", flag: "etcd", start: startEtcd, dial: connectEtcd(false)},
		{name: "etcd Mutex, with IsOwner", start: startEtcd, dial: connectEtcd(true), storesData: true},
		{name: "ZooKeeper, Curator's recipe", flag: "zookeeper", start: startZooKeeper,
			dial: connectZooKeeperForOneLock, clean: removeNodes},
		{name: "Redis, redsync", flag: "redis", start: startRedis, dial: connectRedis},
		{name: "Redis, redsync, manual failover", start: startRedisPair, dial: connectRedis},
		{name: "PostgreSQL advisory lock", flag: "postgres", start: startPostgres, dial: connectPostgres},
		{name: "PostgreSQL advisory lock, writes in its session", start: startPostgres, dial: connectPostgres, storesData: true},
	}
}

// lostOptions are the flags of the command "lost".
type lostOptions struct {
	*options
	length    time.Duration
	scenarios []scenario
	keep      string
	seed      uint64
	external  map[string]string // addresses of the user's own servers, which must not be killed, by subject
}

func parseLost(args []string) lostOptions {
	o := lostOptions{options: newOptions("lost").drawing("one lost update"), scenarios: scenarios(), external: map[string]string{}}
	o.DurationVar(&o.length, "for", 2*time.Minute, "how long each lock is tested with each kind of faults")
	faults := o.String("faults", "", "only this `kind` of faults: pause, servers or network")
	o.Uint64Var(&o.seed, "seed", 7, "random seed for the order of faults")
	o.StringVar(&o.keep, "keep", "", "keep the clients' histories, and the times of pauses and network faults, in this `directory`")
	remote := o.Bool("remote", false, "allow an address on another machine, which must be a test server of your own")
	for _, s := range subjects() {
		if s.flag != "" {
			o.Func(s.flag, "`address` of your own test server (host:port; a URL for PostgreSQL, or for Redis with a password)",
				func(address string) error {
					o.external[s.name] = strings.TrimPrefix(address, "http://")
					return nil
				})
		}
	}
	o.parse(args, names(subjects(), func(s subject) string { return s.name }))

	for _, s := range subjects() {
		if address := o.external[s.name]; address != "" {
			o.scenarios = o.scenarios[:1]
			if !*remote && !isLocal(s.flag, address) {
				check(errors.New("the address does not look like loopback; if it is a test server of your own, add -remote"), "-"+s.flag)
			}
		}
	}
	o.scenarios = slices.DeleteFunc(o.scenarios, func(s scenario) bool { return *faults != "" && s.key != *faults })

	if len(o.scenarios) == 0 {
		check(errors.New("-faults must be pause, servers or network; with your own server, only pause"))
	}
	if o.length <= 0 {
		check(errors.New("-for must be above zero"))
	}
	return o
}

// advice follows the result for the user's own server.
const advice = `
The updates went to a temporary file, not to your server. Locks had a TTL of 2 s, where the
server allows it, and holders were paused on purpose between a read and a write: a loss here
shows that it can happen, not how often it does. docs/guides/fencing.md explains how to prevent it.
To run the same test with a fence on the file:

    go run -C test/bench . lost -faults pause -run filefence
`

// benchLost runs each scenario with one lock service after another, and prints how many
// acknowledged updates were lost. The servers that it starts have TLS, and their clients are an ordinary user.
func benchLost(ctx context.Context, opts lostOptions) {
	chosen := slices.DeleteFunc(subjects(), func(s subject) bool {
		return (len(opts.external) > 0 && opts.external[s.name] == "") || !opts.run.MatchString(s.name)
	})
	if len(chosen) == 0 {
		check(errors.New("-run does not match your own server: leave it out"))
	}

	if len(opts.external) == 0 && len(chosen) > 1 {
		progress("This takes about %v. First, each server is started once.", opts.length*time.Duration(len(chosen)*len(opts.scenarios)))
		for _, s := range chosen {
			s.tryStart(ctx)
		}
	}

	table := "| lock |"
	for _, scenario := range opts.scenarios {
		table += " lost while " + scenario.title + " |"
	}
	table += "\n|---|" + strings.Repeat("---|", len(opts.scenarios))

	var finished string
	defer func() { fmt.Print(finished) }() // also after a failure
	for _, s := range chosen {
		table += "\n| " + s.name + " |"
		for _, scenario := range opts.scenarios {
			result := (&trial{subject: s, scenario: scenario, opts: opts}).run(ctx)
			table += fmt.Sprintf(" %s |", result)
			finished = table + "\n"

			if result.picture != "" && opts.svg != "" {
				check(os.WriteFile(opts.svg, []byte(result.picture), 0o644))
				progress("  picture: %s", opts.svg)
				opts.svg = "" // keep only the first picture
			}
			if s.fence != "" && result.lost > 0 {
				check(errors.New("updates were lost behind a fence: repeat this with -keep, and please report it"))
			}
		}
	}

	if opts.svg != "" {
		progress("No picture: no paused holder overwrote the counter.")
	}
	if len(opts.external) > 0 {
		finished += advice
	}
}

// tryStart ends the program if the subject's servers cannot be started.
func (s subject) tryStart(ctx context.Context) {
	var d deployment
	defer d.stop()
	s.startSecured(ctx, &d)
}

// startSecured starts the subject's servers with TLS and users.
func (s subject) startSecured(ctx context.Context, d *deployment) {
	d.security = certificates
	s.start(ctx, d)
	if s.dial == nil {
		d.grant(ctx, userName(0), s.store()+"/")
	}
}

// store returns the target of package traffic that has the data. The names of fencelock's locks begin with it.
func (s subject) store() string { return cmp.Or(s.fence, history.Control) }

func progress(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// tally is the result of a trial.
type tally struct {
	lost, acknowledged int
	inconclusive       bool   // holders were paused, but nobody else got their locks
	picture            string // an SVG diagram of one lost update
}

func (t tally) String() string {
	if t.inconclusive {
		return fmt.Sprintf("0 of %d, but no paused holder lost its lock", t.acknowledged)
	}
	return fmt.Sprintf("%d of %d: %.3g %%", t.lost, t.acknowledged, 100*float64(t.lost)/float64(t.acknowledged))
}

// trial tests one subject under faults, on new servers.
type trial struct {
	subject
	scenario
	opts lostOptions
	rand *rand.Rand
	id   string // prefix of all lock names, so that runs can share a server
	dir  string // the directory for histories and the clients' files

	deployment deployment
	clients    []*world.Client
	links      []link
	faults     []history.Fault
}

// run repeats the rounds, and returns what was lost.
func (t *trial) run(ctx context.Context) tally {
	defer t.deployment.stop()
	t.deployment.namespaces = t.network
	t.id = fmt.Sprintf("fencelock-bench-%08x", rand.Uint32())
	if address := t.opts.external[t.name]; address != "" {
		t.useExternal(ctx, address)
	} else {
		t.id = userPrefixes[0] + t.id
		t.startSecured(ctx, &t.deployment)
	}

	t.rand = rand.New(rand.NewPCG(t.opts.seed, 1))
	t.dir = t.deployment.tempDir()
	if t.opts.keep != "" {
		check(os.MkdirAll(t.opts.keep, 0o755))
		t.dir = must(os.MkdirTemp(t.opts.keep, t.name+" "))
	}

	for i := range 5 {
		check(t.client(fmt.Sprint("c", i+1), false).Start())
	}

	fmt.Fprintf(os.Stderr, "%s: five clients, for %v while %s ", t.name, t.opts.length, t.title)
	faults, cancel := context.WithTimeout(ctx, t.opts.length)
	defer cancel()
	sleep(faults, recoveryTime)
	for i, rounds := 0, slices.Clone(t.rounds); faults.Err() == nil; i++ {
		if i%len(rounds) == 0 {
			t.rand.Shuffle(len(rounds), func(i, j int) { rounds[i], rounds[j] = rounds[j], rounds[i] })
		}
		t.inject(faults, rounds[i%len(rounds)])
		fmt.Fprint(os.Stderr, ".")
	}
	check(context.Cause(ctx))

	check(os.WriteFile(filepath.Join(t.dir, "faults.json"), must(json.Marshal(t.faults)), 0o644))
	t.finish(ctx)
	return t.countLosses()
}

// client returns a client process, which runs this program.
func (t *trial) client(name string, final bool) *world.Client {
	cfg := traffic.Config{
		TLS:       t.deployment.login(userName(0)).files,
		TTL:       shortTTL,
		Seed:      t.opts.seed,
		Targets:   []string{t.store()},
		Workloads: history.Workloads(),
		Folder:    filepath.Join(t.dir, "files"),
		Think:     40 * time.Millisecond,
		Final:     final,
	}

	c := world.NewClient(name, append([]string{must(os.Executable()), "client", t.name, t.id}, t.addresses(name)...), t.dir, cfg)
	t.deployment.cleanup(func() { _ = c.Kill() })
	t.clients = append(t.clients, c)
	return c
}

// finish stops all clients gracefully, and then runs one more client that reads all the data.
func (t *trial) finish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	const hint = "\nThe clients could not finish, so there is no result. Does the server still answer?"
	if err := each(len(t.clients), func(i int) { check(t.clients[i].Finish(ctx)) }); err != nil {
		if strings.Contains(err.Error(), "goroutine ") { // a dump of stacks, which would bury the hint
			err = errors.New("a client is still waiting for the server")
		}
		check(errors.New(err.Error() + hint))
	}

	last := t.client("c0", true)
	check(last.Start())
	select {
	case <-last.Ended():
	case <-ctx.Done():
	}
	if last.Code() != 0 {
		check(errors.New(last.Text()+hint), t.name, "the last reader")
	}
}

// countLosses counts the lost updates. It describes and draws one of them, if there is any.
func (t *trial) countLosses() tally {
	var paths []string
	for _, c := range t.clients {
		paths = append(paths, c.Histories()...)
	}
	ops := must(history.Read(paths...))

	var sum tally
	for _, l := range checks.Losses(checks.Input{Ops: ops, TTL: shortTTL}) {
		sum.lost += l.Lost
		sum.acknowledged += l.Acknowledged
	}
	if sum.acknowledged == 0 {
		check(errors.New("no update was acknowledged"), t.name)
	}

	if t.network {
		progress("\n  updates lost: %s. Operations failed during %d of %d faults.", sum, disruptive(ops, t.faults), len(t.faults))
		return sum
	}

	n := overtaken(ops, t.faults)
	sum.inconclusive = n == 0 && sum.lost == 0
	progress("\n  updates lost: %s. Another client got the lock during %d of %d pauses.", sum, n, len(t.faults))
	if sum.inconclusive {
		progress("  This does not show that the lock is safe: the server failed, the run was too short, or the lock outlasts\n" +
			"  these pauses and keeps the others waiting, as PostgreSQL's advisory locks do.")
	}

	var picture bytes.Buffer
	run := report.Run{Ops: ops, Faults: t.faults, Start: ops[0].Call, End: history.Now(), TTL: shortTTL}
	if words := must(report.LostUpdate(&picture, run)); words != "" {
		progress("  %s", words)
		sum.picture = picture.String()
	}
	return sum
}

// disruptive counts the faults during which an operation failed.
func disruptive(ops []history.Op, faults []history.Fault) (n int) {
	for _, f := range faults {
		failedDuring := func(o history.Op) bool { return o.Outcome != history.OK && o.Return > f.Begin && o.Return < f.Healed }
		if slices.ContainsFunc(ops, failedDuring) {
			n++
		}
	}
	return n
}

// overtaken counts the pauses during which a lock passed from the paused client to another.
func overtaken(ops []history.Op, pauses []history.Fault) int {
	holder := map[string]string{}
	hit := map[int]bool{}
	for _, o := range slices.SortedFunc(slices.Values(ops), func(a, b history.Op) int { return cmp.Compare(a.Return, b.Return) }) {
		if o.Kind != history.Acquire || o.Outcome != history.OK {
			continue
		}

		for i, p := range pauses { // just after a pause begins, the lock may still have been released
			if holder[o.Lock] == p.Victims[0] && o.Return > p.Begin.Add(shortTTL/4) && o.Return < p.Healed {
				hit[i] = true
			}
		}
		holder[o.Lock], _, _ = strings.Cut(o.Client, ".")
	}
	return len(hit)
}

// runClient is the main function of a client process for the subject of the given name.
func runClient(ctx context.Context, name, run string, endpoints []string) {
	cfg := traffic.Config{}
	check(json.NewDecoder(os.Stdin).Decode(&cfg))
	cfg.Endpoints = endpoints
	for _, s := range subjects() {
		if s.name == name && s.dial != nil {
			cfg.Locks = &sessions{subject: s, run: run, to: target{endpoints: endpoints, ttl: cfg.TTL, login: login{files: cfg.TLS}}}
		}
	}
	check(traffic.Main(ctx, cfg))
}

// sessions has one client per lock. Closing a client after an error also removes any claim
// that it has left behind.
type sessions struct {
	subject
	run  string
	to   target
	open sync.Map // conns by lock
}

// Lock is never called concurrently for the same lock.
func (s *sessions) Lock(ctx context.Context, name string) (traffic.Lock, error) {
	c, ok := s.open.Load(name)
	if !ok {
		dialed, err := s.dial(ctx, s.to)
		if err != nil {
			return traffic.Lock{}, err
		}
		c = dialed
		s.open.Store(name, c)
	}

	l, err := c.(conn).lock(ctx, s.run+"/"+name)
	unlock := l.Unlock
	l.Unlock = func(ctx context.Context) error { return s.end(name, unlock(ctx)) }
	if !s.storesData {
		l.Record = traffic.Record{}
	}
	return l, s.end(name, err)
}

// end closes the client of the named lock if err is not nil. It returns err.
func (s *sessions) end(name string, err error) error {
	if c, ok := s.open.Load(name); ok && err != nil {
		s.open.Delete(name)
		c.(conn).close()
	}
	return err
}

// Close must be called after all locks were released.
func (s *sessions) Close() error {
	for _, c := range s.open.Range {
		c.(conn).close()
	}
	return nil
}
