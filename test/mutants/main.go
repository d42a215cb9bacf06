// Mutants proves that the tests catch protocol bugs. It reopens each hole that the
// protocol closes with one small source change (see list.go), and runs the tests that
// must fail, and for some mutants test/chaos as well:
//
//	go run ./test/mutants [-run REGEX] [-chaos=false | -tests=false | -sim [-seeds N]]
//
// The source is never modified: the go command reads the changes through -overlay. Each
// test must first pass without the mutant. Mutants exits with 1 unless all are killed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"syscall"
	"time"
)

func main() {
	which := flag.String("run", "", "run only mutants whose names match this regular expression")
	tests := flag.Bool("tests", true, "run the tests that must kill each mutant")
	chaos := flag.Bool("chaos", true, "run test/chaos on the mutants that it must kill")
	sim := flag.Bool("sim", false, "instead, run the simulator on each mutant of the client and the store")
	seeds := flag.Int("seeds", 36, "with -sim: the seeds for each mutant; 36 take about a minute of processor time")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if !*sim {
		*seeds = 0
	}
	if err := judge(ctx, regexp.MustCompile(*which), *tests && !*sim, *chaos && !*sim, *seeds); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// simulated matches the files of the client, the journal and the store.
var simulated = regexp.MustCompile(`^(client/|fencing/kv/|fencing/keys/claim\.go)`)

func judge(ctx context.Context, which *regexp.Regexp, tests, chaos bool, seeds int) error {
	folder, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	h := hunt{folder: folder, sound: map[string]error{}}
	judged, survived := 0, 0
	for i, m := range mutants {
		var hunters []hunter
		if tests {
			hunters = append(hunters, hunter{h.test, strings.Fields(m.tests)})
		}
		if chaos && m.chaos != nil {
			hunters = append(hunters, hunter{h.chaos, m.chaos})
		}
		if seeds > 0 && simulated.MatchString(m.file) {
			hunters = append(hunters, hunter{h.sim, strings.Fields(fmt.Sprint("-first 1 -for 1m -minutes 9 -failfast -seeds ", seeds))})
		}
		if m.name == "" || !which.MatchString(m.name) || len(hunters) == 0 {
			continue
		}
		began, verdict := time.Now(), "killed by "
		killers, err := h.kill(ctx, i, hunters)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if judged++; err != nil {
			survived++
			verdict = "SURVIVED: " + err.Error()
		}
		fmt.Printf("%5.1f s  %s: %s%s\n", time.Since(began).Seconds(), m.name, verdict, strings.Join(killers, ", and by "))
	}
	fmt.Printf("mutants: %d, survived: %d\n", judged, survived)
	if judged == 0 || survived > 0 {
		return errors.New("want at least one mutant and no survivors")
	}
	return nil
}
