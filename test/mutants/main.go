// Mutants proves that the tests catch protocol bugs. It reopens each hole that the
// protocol closes with one small source change (see list.go), and runs the tests that
// must fail, and for some mutants test/chaos as well:
//
//	go run ./test/mutants [-run REGEX] [-chaos=false | -tests=false | -sim]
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
	sim := flag.Bool("sim", false, "instead, run 25 seeds of the simulator on each mutant of the client and the store")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := judge(ctx, regexp.MustCompile(*which), *tests && !*sim, *chaos && !*sim, *sim); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func judge(ctx context.Context, which *regexp.Regexp, tests, chaos, sim bool) error {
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
		if sim && (strings.HasPrefix(m.file, "client/") || strings.HasPrefix(m.file, "fencing/kv/")) {
			hunters = append(hunters, hunter{h.sim, []string{"-first", "1", "-seeds", "25", "-minutes", "9", "-failfast"}})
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
