// Command bench compares fencelock with other lock services on this machine, in one run:
// etcd's own mutex on the same three members, ZooKeeper (three members) and Redis (one
// node). All of them sync their logs to disk.
//
//	go run -C test/bench . -svg bench.svg             everything, in more than five minutes
//	go run -C test/bench . -run 'one lock' -rounds 3
//	go run -C test/bench . -fences                    what fences cost, per write
//	go run -C test/bench . -lost 1m                   how many updates each lock loses while holders pause, and servers or networks fail
//	go run -C test/bench . -lost 2m -redis HOST:PORT  the same with your own test server, which is never killed
//
// The services take turns in each round, because the speed of a disk can change from one
// minute to the next. The result is the median of the rounds' ratios.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// options are the command-line options.
type options struct {
	rounds    int
	turn      time.Duration
	run       *regexp.Regexp
	svg       string
	fences    bool
	lost      time.Duration
	scenarios []scenario
	keep      string
	seed      uint64
	external  map[string]string // addresses of the user's own servers, which must not be killed, by subject
}

func main() {
	defer exit()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	switch opts := parse(); {
	case flag.Arg(0) == "member": // a process that this program started, as is "client"
		runMember(ctx, flag.Arg(1), flag.Arg(2), flag.Args()[3:])
	case flag.Arg(0) == "client":
		runClient(ctx, flag.Arg(1), flag.Args()[2:])
	case flag.NArg() > 0:
		check(fmt.Errorf("unexpected argument %q, see -help", flag.Arg(0)))
	case opts.lost > 0:
		benchLost(ctx, opts)
	case opts.fences:
		benchFences(ctx, opts)
	default:
		benchLocks(ctx, opts)
	}
}

func parse() options {
	opts := options{run: regexp.MustCompile(""), external: map[string]string{}}
	flag.IntVar(&opts.rounds, "rounds", 6, "`number` of rounds per workload")
	flag.DurationVar(&opts.turn, "turn", 300*time.Millisecond, "how long each service runs in a round")
	flag.Func("run", "only workloads, or with -lost only locks, whose name matches this regular `expression`", func(text string) (err error) {
		opts.run, err = regexp.Compile("(?i)" + text)
		return err
	})
	flag.StringVar(&opts.svg, "svg", "", "write a bar chart of the locks' rates, or with -lost a picture of a lost update, to this `file`")
	flag.BoolVar(&opts.fences, "fences", false, "measure fenced writes beside plain ones")
	flag.DurationVar(&opts.lost, "lost", 0, "count lost updates: for this `duration` with each kind of -faults")
	faults := flag.String("faults", "", "with -lost: only this `kind` of faults: pause, servers or network")
	flag.Uint64Var(&opts.seed, "seed", 7, "with -lost: random seed for the order of faults")
	flag.StringVar(&opts.keep, "keep", "", "with -lost: keep the clients' histories, and the times of pauses and network faults, in this `directory`")
	remote := flag.Bool("remote", false, "with -lost: allow an address on another machine, which must be a test server of your own")
	for _, s := range subjects() {
		if s.flag != "" {
			flag.Func(s.flag, "with -lost: `address` of your own test server (host:port; a URL for PostgreSQL, or for Redis with a password)", func(at string) error { opts.external[s.name] = at; return nil })
		}
	}
	flag.Parse()
	opts.scenarios = scenarios()
	if len(opts.external) > 0 {
		opts.scenarios = opts.scenarios[:1]
	}
	opts.scenarios = slices.DeleteFunc(opts.scenarios, func(s scenario) bool { return *faults != "" && s.key != *faults })
	if len(opts.scenarios) == 0 {
		check(errors.New("-faults must be pause, servers or network; with your own server, only pause"))
	}
	if len(opts.external) > 0 && opts.lost <= 0 {
		check(errors.New("your own server is only tested for lost updates: add -lost 2m"))
	}
	for name, at := range opts.external {
		if !*remote && !local(at) {
			check(errors.New("the address does not look like loopback; if it is a test server of your own, add -remote"), name)
		}
	}
	if opts.svg != "" { // go run -C changes the directory, so the whole path is printed
		opts.svg = must(filepath.Abs(opts.svg))
		must(os.Stat(filepath.Dir(opts.svg)))
	}
	if opts.rounds < 1 || opts.turn <= 0 {
		check(errors.New("-rounds and -turn must be above zero"))
	}
	return opts
}

// local reports whether host:port or a URL names only a loopback address. Names other than
// localhost are not resolved.
func local(at string) bool {
	if !strings.Contains(at, "://") {
		at = "//" + at
	}
	u, err := url.Parse(at)
	if err != nil || strings.Contains(u.Host, ",") || u.Query().Has("host") { // PostgreSQL's ways to name other hosts
		return false
	}
	return u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
}

// failure ends the program. It is a panic, so that deferred functions stop the servers.
type failure struct{ error }

// check ends the program if there is an error. The strings in about prefix the message.
func check(err error, about ...string) {
	if err != nil {
		panic(failure{fmt.Errorf("%s%w", strings.Join(append(about, ""), ": "), err)})
	}
}

// must returns a value, or ends the program if there is an error.
func must[T any](value T, err error) T {
	check(err)
	return value
}

// exit reports a failure. It must be deferred by main.
func exit() {
	switch cause := recover().(type) {
	case nil:
	case failure:
		fmt.Fprintln(os.Stderr, "bench:", cause)
		os.Exit(1)
	default:
		panic(cause)
	}
}
