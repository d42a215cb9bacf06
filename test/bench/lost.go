package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fencelock/fencelock/test/chaos/checks"
	"github.com/fencelock/fencelock/test/chaos/history"
	"github.com/fencelock/fencelock/test/chaos/report"
	"github.com/fencelock/fencelock/test/chaos/traffic"
	"github.com/fencelock/fencelock/test/chaos/world"
)

const (
	shortTTL      = 2 * time.Second  // TTL of locks whose holders pause, the minimum that etcd allows
	recoveryTime  = 2 * time.Second  // between rounds
	stopTime      = 6 * time.Second  // how long a client or a server is stopped
	externalPause = 10 * time.Second // the same with the user's own servers, because a ZooKeeper may not allow such a short TTL
)

// subject is a way to protect updates, which may lose some of them.
type subject struct {
	name       string
	flag       string // names the user's own server; "": none
	start      func(ctx context.Context, s *site)
	dial       dialer            // nil: as users of fencelock do
	fenced     bool              // its data is in fencelock's store
	storesData bool              // its data is in the service, not in a file
	clean      func(at []string) // removes what locks leave in the user's own servers; nil: nothing
}

// subjects are in the order of the report.
func subjects() []subject {
	return []subject{
		{name: "fencelock, behind a fence", start: startFencelock, fenced: true},
		{name: "fencelock's lock alone", start: startFencelock},
		{name: "etcd Mutex", flag: "etcd", start: startEtcd, dial: mutex(false)},
		{name: "etcd Mutex, with IsOwner", start: startEtcd, dial: mutex(true), storesData: true},
		{name: "ZooKeeper, Curator's recipe", flag: "zookeeper", start: startZooKeeper, dial: zooKeeper, clean: removeNodes},
		{name: "Redis, redsync", flag: "redis", start: startRedis, dial: redsyncOn},
		{name: "Redis, redsync, manual failover", start: startPair, dial: redsyncOn},
		{name: "PostgreSQL advisory lock", flag: "postgres", start: startPostgres, dial: advisory},
		{name: "PostgreSQL advisory lock, writes in its session", start: startPostgres, dial: advisory, storesData: true},
	}
}

// benchLost runs each scenario with one lock service after another, and prints how many
// acknowledged updates were lost.
func benchLost(ctx context.Context, opts options) {
	chosen := slices.DeleteFunc(subjects(), func(s subject) bool {
		return len(opts.external) > 0 && opts.external[s.name] == "" || !opts.run.MatchString(s.name)
	})
	if len(chosen) == 0 {
		check(errors.New("-run matches no lock: leave it out with your own server, or name fencelock, etcd, ZooKeeper, Redis or PostgreSQL"))
	}
	table := "| lock |"
	for _, scenario := range opts.scenarios {
		table += " lost while " + scenario.title + " |"
	}
	table += "\n|---|" + strings.Repeat("---|", len(opts.scenarios))
	for _, s := range chosen {
		table += "\n| " + s.name + " |"
		for _, scenario := range opts.scenarios {
			result := (&trial{subject: s, scenario: scenario, opts: opts}).run(ctx)
			table += fmt.Sprintf(" %s |", result)
			if result.picture != "" && opts.svg != "" {
				check(os.WriteFile(opts.svg, []byte(result.picture), 0o644))
				progress("  picture: %s", opts.svg)
				opts.svg = "" // the first one is kept
			}
			if s.fenced && result.lost > 0 {
				check(errors.New("updates were lost behind a fence: repeat this with -keep, and please report it"))
			}
		}
	}
	if opts.svg != "" {
		progress("No picture: no paused holder overwrote the counter.")
	}
	fmt.Println(table)
}

func progress(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// tally is the result of a trial.
type tally struct {
	lost, acknowledged int
	inconclusive       bool   // holders were paused, but nobody else got their locks
	picture            string // of one lost update, as SVG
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
	opts    options
	site    site
	rand    *rand.Rand
	dir     string // for histories and the clients' files
	clients []*world.Client
	links   []link
	faults  []history.Fault
}

// run repeats the rounds, and returns what was lost.
func (t *trial) run(ctx context.Context) tally {
	defer t.site.stop()
	t.site.namespaces = t.network
	if at := t.opts.external[t.name]; at != "" {
		t.use(ctx, at)
	} else {
		t.start(ctx, &t.site)
	}
	t.rand, t.dir = rand.New(rand.NewPCG(t.opts.seed, 1)), t.site.folder()
	if t.opts.keep != "" {
		check(os.MkdirAll(t.opts.keep, 0o755))
		t.dir = must(os.MkdirTemp(t.opts.keep, t.name+" "))
	}
	for i := range 5 {
		check(t.client(fmt.Sprint("c", i+1), false).Start())
	}
	fmt.Fprintf(os.Stderr, "%s: five clients, for %v while %s ", t.name, t.opts.lost, t.title)
	faults, cancel := context.WithTimeout(ctx, t.opts.lost)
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
	return t.judge()
}

// use uses the user's own server. It takes one lock to check that the server is usable.
func (t *trial) use(ctx context.Context, at string) {
	t.site.at = []string{at}
	if t.flag == "etcd" || t.flag == "zookeeper" { // these clients would keep trying, and not say why
		conn, err := net.DialTimeout("tcp", at, 5*time.Second)
		check(err, "-"+t.flag+" needs the host:port of a running server")
		conn.Close()
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	late := time.AfterFunc(11*time.Second, func() { // ZooKeeper's client ignores ctx
		defer exit()
		check(errors.New("no lock within 10 s"), t.name)
	})
	defer late.Stop()
	c, err := t.dial(ctx, t.site.at, defaultTTL)
	check(err, "-"+t.flag+" (see -help)")
	check(c.use(ctx, "reachable", false), t.name)
	c.close()
	if t.clean != nil {
		t.site.cleanup(func() { t.clean(t.site.at) })
	}
}

// client returns a client process, which runs this program.
func (t *trial) client(name string, final bool) *world.Client {
	target := history.Control
	if t.fenced {
		target = "kv"
	}
	cfg := traffic.Config{TTL: shortTTL, Seed: t.opts.seed, Targets: []string{target}, Workloads: history.Workloads(),
		Folder: filepath.Join(t.dir, "files"), Think: 40 * time.Millisecond, Final: final}
	c := world.NewClient(name, append([]string{must(os.Executable()), "client", t.name}, t.addresses(name)...), t.dir, cfg)
	t.site.cleanup(func() { _ = c.Kill() })
	t.clients = append(t.clients, c)
	return c
}

// finish ends all clients in an orderly way, and lets a last one read everything.
func (t *trial) finish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	all := workerPool{workers: len(t.clients)}
	const hint = "\nThe clients could not finish, so there is no result. Does the server still answer?"
	if err := all.each(func(i int) error { return t.clients[i].Finish(ctx) }); err != nil {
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

// judge counts the lost updates. It describes and draws one of them, if there is any.
func (t *trial) judge() tally {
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
		progress("  This does not show that the lock is safe: it outlasts these pauses, the server failed, or the run was too short.")
	}
	var picture bytes.Buffer
	if words := must(report.LostUpdate(&picture, report.Run{Ops: ops, Faults: t.faults, Start: ops[0].Call, End: history.Now(), TTL: shortTTL})); words != "" {
		progress("  %s", words)
		sum.picture = picture.String()
	}
	return sum
}

// disruptive counts the faults during which an operation failed.
func disruptive(ops []history.Op, faults []history.Fault) (n int) {
	for _, f := range faults {
		if slices.ContainsFunc(ops, func(o history.Op) bool { return o.Outcome != history.OK && o.Return > f.Begin && o.Return < f.Healed }) {
			n++
		}
	}
	return n
}

// overtaken counts the pauses during which a lock passed from the paused client to another.
func overtaken(ops []history.Op, pauses []history.Fault) int {
	holder, hit := map[string]string{}, map[int]bool{}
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
func runClient(ctx context.Context, name string, at []string) {
	cfg := traffic.Config{}
	check(json.NewDecoder(os.Stdin).Decode(&cfg))
	cfg.Endpoints = at
	for _, s := range subjects() {
		if s.name == name && s.dial != nil {
			cfg.Locks = &sessions{subject: s, at: at, ttl: cfg.TTL}
		}
	}
	check(traffic.Main(ctx, cfg))
}

// sessions has one client per lock. Closing a client after an error also removes any claim
// that it has left behind.
type sessions struct {
	subject
	at   []string
	ttl  time.Duration
	open sync.Map // callers by lock
}

// Lock is never called concurrently for the same lock.
func (s *sessions) Lock(ctx context.Context, name string) (traffic.Lock, error) {
	c, ok := s.open.Load(name)
	if !ok {
		dialed, err := s.dial(ctx, s.at, s.ttl)
		if err != nil {
			return traffic.Lock{}, err
		}
		c = dialed
		s.open.Store(name, c)
	}
	l, err := c.(caller).lock(ctx, name)
	unlock := l.Unlock
	l.Unlock = func(ctx context.Context) error { return s.end(name, unlock(ctx)) }
	if !s.storesData {
		l.Record = traffic.Record{}
	}
	return l, s.end(name, err)
}

// end closes a lock's client if there is an error, which it returns.
func (s *sessions) end(name string, err error) error {
	if c, ok := s.open.Load(name); ok && err != nil {
		s.open.Delete(name)
		c.(caller).close()
	}
	return err
}

// Close must be called after all locks were released.
func (s *sessions) Close() error {
	s.open.Range(func(_, c any) bool { c.(caller).close(); return true })
	return nil
}
