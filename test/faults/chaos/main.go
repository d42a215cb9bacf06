//go:build linux

// Command chaos injects faults into a real cluster under traffic and checks that nothing
// is lost behind a fence:
//
//	go run ./test/faults/chaos -minutes 5 -seed 7 -html report.html
//	go run ./test/faults/chaos -list                         the kinds of faults, and what each may cost
//	go run ./test/faults/chaos -faults 'SIGSTOP of a client' -targets control,kv
//	go run ./test/faults/chaos -faults '^slow$' -together 1 -minutes 4 -ttl 15s -clients 3 -targets kv -workloads counter
//
// A run consists of largely independent parts:
//
//	world      a cluster of three, its disks and networks, client processes, PostgreSQL, Redis
//	traffic    what clients do: counters, lists, sets, banks, partitions, each behind a lock
//	faults     the kinds of faults: how to inject and undo each one, and what it may cost
//	nemesis    which faults come when: first each alone, then two at a time
//	history    what clients and faults have recorded
//	checks     what must be true of the history
//	report     human-readable results
//
// The members have TLS and users, unless -secure=false is given. The clients log in with certificates, as three users.
//
// Beside the busy clients, idle holders in Go, Python, JavaScript and Java each keep one lock with the default TTL.
//
// Faults come in rounds. Each round injects, holds and undoes one or two faults. The
// members must then recover, and every target must be served, before the next round:
//
//	faults injected ── held ── undone ── members ready ── an operation acknowledged on each target ──▶ next round
//
// At the end, all faults are undone, the clients exit cleanly, a last client reads
// everything, and the checks examine the history. A run fails if a check fails, if a
// fault could not be injected as intended, or if service did not recover. The same seed
// gives the same faults in the same order. Their timing depends on the machine.
//
// Only root can run every kind of fault. Other users get loopback addresses and proxies,
// and the run lists the kinds it skipped.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/fencelock/fencelock/test/faults/chaos/faults"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/chaos/world"
	"github.com/fencelock/fencelock/test/internal/workers"
)

// clientMode is the first argument of a client process.
const clientMode = "client"

func main() {
	signal.Ignore(syscall.SIGPIPE) // the reader of the output may exit early: the world must still be cleaned up
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	code := command(ctx, os.Args[1:])
	stop()
	os.Exit(code)
}

// command returns 0 if the run passed, 1 if it failed, and 2 for invalid arguments.
func command(ctx context.Context, args []string) int {
	if len(args) > 0 {
		switch args[0] {
		case clientMode:
			return exitCode(client(ctx))
		case world.LoadMode:
			return exitCode(world.RunLoad(ctx, args[1:]))
		case world.WorkerMode:
			return exitCode(workers.RunGo(args[1:], 0))
		}
	}

	opts, err := parse(args, os.Stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 2
	case opts.list:
		return exitCode(list(os.Stdout, opts))
	}
	return exitCode(run(ctx, opts))
}

// exitCode prints err, if there is one, and returns the exit code for it.
func exitCode(err error) int {
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		return 1
	}
	return 0
}

// client runs a client process as configured on its standard input.
func client(ctx context.Context) error {
	var cfg traffic.Config
	if err := json.NewDecoder(os.Stdin).Decode(&cfg); err != nil {
		return fmt.Errorf("read client config: %w", err)
	}
	return traffic.Main(ctx, cfg)
}

// list prints the chosen kinds of faults and what each may cost, without running any.
func list(w io.Writer, opts options) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "GROUP\tFAULT\tNEEDS\tMAY COST")
	for _, kind := range opts.kinds() {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", kind.Group, kind.Name, strings.Join(kind.Needs, ", "), kind.Cost.Words)
	}
	return table.Flush()
}

type options struct {
	minutes           float64
	seed              uint64
	faults            *regexp.Regexp
	together, clients int
	ttl               time.Duration

	targets, workloads []string
	idle               []string
	secure             bool

	html, json          string
	keep, overlay       string
	clock, strict, list bool
	repeat              string // the command that repeats this run
}

func parse(args []string, output io.Writer) (options, error) {
	var opts options
	flags := flag.NewFlagSet("chaos", flag.ContinueOnError)
	flags.SetOutput(output)

	flags.Float64Var(&opts.minutes, "minutes", 5, "how long to inject faults")
	flags.Uint64Var(&opts.seed, "seed", 0, "seed for the order of faults and for client behaviour; 0 picks a random seed and prints it")
	kinds := flags.String("faults", "", "run only faults whose name or group matches this regular expression")
	flags.IntVar(&opts.together, "together", 2, "maximum number of simultaneous faults: 1 or 2")
	flags.IntVar(&opts.clients, "clients", 5, "number of client processes, 1 to 20")
	flags.DurationVar(&opts.ttl, "ttl", 2*time.Second, "TTL of client sessions")
	targets := flags.String("targets", strings.Join(history.Targets(), ","),
		"where the data is stored; control has no fence, and s3 takes minutes to build")
	workloads := flags.String("workloads", strings.Join(history.AllWorkloads(), ","),
		"workloads that the clients run; accounts, partitions, crowd and readers only on kv")
	idle := flags.String("idle", strings.Join(world.Languages(), ","), "languages of the idle holders; may be empty")
	flags.BoolVar(&opts.secure, "secure", true,
		"use TLS on every port, and users who log in with certificates; -secure=false runs an open cluster")
	flags.StringVar(&opts.html, "html", "", "write an HTML report to this file")
	flags.StringVar(&opts.json, "json", "", "write the results to this file as JSON")
	flags.StringVar(&opts.keep, "keep", "", "keep histories and logs in this directory")
	flags.StringVar(&opts.overlay, "overlay", "", "build the members with this overlay (see go help build); clients run this program")
	flags.BoolVar(&opts.clock, "clock", false,
		"include wall clock jumps; builds members and clients with a settable clock, which takes minutes the first time")
	flags.BoolVar(&opts.strict, "strict", false, "fail if this machine cannot run a selected kind of fault")
	flags.BoolVar(&opts.list, "list", false, "list the kinds of faults and what each may cost")

	if err := flags.Parse(args); err != nil {
		return opts, err
	}
	if flags.NArg() > 0 {
		return opts, fmt.Errorf("unexpected argument %q: only flags are accepted, see -help", flags.Arg(0))
	}

	var err error
	if opts.faults, err = regexp.Compile(*kinds); err != nil {
		return opts, fmt.Errorf("-faults: %w", err)
	}
	if opts.seed == 0 {
		opts.seed = rand.Uint64N(1_000_000-1) + 1
	}

	opts.repeat = fmt.Sprintf("go run ./test/faults/chaos -seed=%d", opts.seed)
	flags.Visit(func(f *flag.Flag) {
		if !slices.Contains([]string{"seed", "html", "json", "keep", "strict"}, f.Name) {
			opts.repeat += fmt.Sprintf(" -%s='%s'", f.Name, strings.ReplaceAll(f.Value.String(), "'", `'\''`))
		}
	})

	opts.targets, opts.workloads = strings.Split(*targets, ","), strings.Split(*workloads, ",")
	if *idle != "" {
		opts.idle = strings.Split(*idle, ",")
	}
	return opts, opts.validate()
}

func (o options) validate() error {
	switch {
	case !(o.minutes > 0 && o.minutes <= 24*60): // also rejects NaN
		return fmt.Errorf("-minutes %v: want more than 0 and at most a day", o.minutes)
	case o.clock && o.overlay != "":
		return errors.New("-clock uses its own overlay and cannot be combined with -overlay")
	case o.together < 1 || o.together > 2 || o.clients < 1 || o.clients > 20 || o.ttl < 2*time.Second || o.ttl > 30*time.Second:
		return errors.New("want -together 1 or 2, -clients 1 to 20, -ttl 2s (etcd's minimum) to 30s")
	case len(o.kinds()) == 0:
		return fmt.Errorf("-faults '%s' matches no kind or group: see -list", o.faults)
	}

	for _, target := range o.targets {
		if len(traffic.WorkloadsOn(target, o.workloads)) == 0 {
			return fmt.Errorf("-workloads %s: none of them runs on %s: pass -targets kv", strings.Join(o.workloads, ","), target)
		}
	}

	return errors.Join(oneOf("-targets", o.targets, history.AllTargets()), oneOf("-workloads", o.workloads, history.AllWorkloads()),
		oneOf("-idle", o.idle, world.Languages()))
}

func oneOf(flag string, given, known []string) error {
	for i, word := range given {
		if !slices.Contains(known, word) || slices.Contains(given[:i], word) {
			return fmt.Errorf("%s %q: want one or more of %s, without duplicates", flag, word, strings.Join(known, ","))
		}
	}
	return nil
}

// kinds returns the kinds of faults that the command line asks for.
func (o options) kinds() []faults.Kind {
	return slices.DeleteFunc(faults.All(), func(k faults.Kind) bool {
		return !o.faults.MatchString(k.Name) && !o.faults.MatchString(k.Group)
	})
}
