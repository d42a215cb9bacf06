package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

type hunt struct {
	folder string
	sound  map[string]error // by a hunter's arguments: nil if it passes without a mutant
}

// hunter returns the failures it finds in the source with an overlay, if any.
type hunter struct {
	run  func(ctx context.Context, overlay string, args []string) (objection string, err error)
	args []string
}

// kill runs all hunters on the mutant at i and returns their failures.
func (h hunt) kill(ctx context.Context, i int, hunters []hunter) (objections []string, err error) {
	overlay, err := h.overlay(i)
	if err != nil {
		return nil, err
	}
	for _, hunter := range hunters {
		key := strings.Join(hunter.args, " ")
		if _, known := h.sound[key]; !known {
			objection, err := hunter.run(ctx, "", hunter.args)
			if objection != "" {
				err = errors.New(objection)
			}
			h.sound[key] = err
		}
		if err := h.sound[key]; err != nil {
			return nil, fmt.Errorf("%s fails without a mutant: %w", key, err)
		}
		objection, err := hunter.run(ctx, overlay, hunter.args)
		switch {
		case err != nil:
			return nil, err
		case objection == "":
			return nil, fmt.Errorf("%s passes", key)
		}
		objections = append(objections, objection)
	}
	return objections, nil
}

// overlay writes the changed files and the file for go's -overlay flag.
func (h hunt) overlay(i int) (path string, err error) {
	root, err := os.Getwd()
	if err != nil {
		return "", err
	}
	texts, err := mutate(root, i)
	if err != nil {
		return "", err
	}
	replace := map[string]string{}
	for file, text := range texts {
		changed := filepath.Join(h.folder, strings.ReplaceAll(file, "/", "_"))
		replace[filepath.Join(root, file)] = changed
		err = errors.Join(err, os.WriteFile(changed, []byte(text), 0o600))
	}
	list, _ := json.Marshal(map[string]any{"Replace": replace})
	path = filepath.Join(h.folder, "overlay.json")
	return path, errors.Join(err, os.WriteFile(path, list, 0o600))
}

// mutate returns the contents of the files below root that the mutant at i changes.
func mutate(root string, i int) (map[string]string, error) {
	texts := map[string]string{}
	for _, m := range mutants[i:] {
		if m.name != "" && len(texts) > 0 {
			break
		}
		if texts[m.file] == "" {
			text, err := os.ReadFile(filepath.Join(root, m.file))
			if err != nil {
				return nil, err
			}
			texts[m.file] = string(text)
		}
		if n := strings.Count(texts[m.file], m.old); n != 1 {
			return nil, fmt.Errorf("%s contains the text of mutant %q %d times, want once: if the source has changed, update test/mutants/list.go:\n%s", m.file, m.name, n, m.old)
		}
		texts[m.file] = strings.Replace(texts[m.file], m.old, m.new, 1)
	}
	return texts, nil
}

var (
	failed   = regexp.MustCompile(`--- FAIL: (\S+)`)
	useless  = regexp.MustCompile(`--- SKIP: .*\n.*|no tests to run`)
	notBuilt = regexp.MustCompile(`\[(build|setup) failed\]`)
)

func (h hunt) test(ctx context.Context, overlay string, args []string) (string, error) {
	if err := os.Setenv("MUTANT_OVERLAY", overlay); err != nil { // for tests that build a program
		return "", err
	}
	text, err := run(ctx, "go", "test", "-overlay="+overlay, "-vet=off", "-ldflags=-s -w", "-v", "-failfast", "-count=1", "-timeout=4m", "-run=^("+args[1]+")$", args[0])
	switch {
	case err == nil:
		if text = useless.FindString(text); text != "" {
			err = errors.New(text)
		}
		return "", err
	case notBuilt.MatchString(text):
		return "", fmt.Errorf("%w\n%s", err, text)
	}
	names := failed.FindAllStringSubmatch(text, -1)
	if names == nil {
		return args[0] + ", which did not finish", nil
	}
	return args[0] + " " + names[len(names)-1][1], nil
}

// chaos runs test/chaos, whose clients and members are both built with the overlay.
// Fault timing is random, so it may run twice.
func (h hunt) chaos(ctx context.Context, overlay string, args []string) (string, error) {
	program, report := filepath.Join(h.folder, "chaos"), filepath.Join(h.folder, "chaos.json")
	if text, err := run(ctx, "go", "build", "-overlay="+overlay, "-ldflags=-s -w", "-o", program, "./test/chaos"); err != nil {
		return "", fmt.Errorf("%w\n%s", err, text)
	}
	for tries := 1; ; tries++ {
		_ = os.Remove(report)
		text, err := run(ctx, program, append([]string{"-json=" + report, "-overlay=" + overlay}, args...)...)
		written, _ := os.ReadFile(report) // missing if the run could not start
		if objections := broken(written); len(objections) > 0 {
			return "chaos: " + strings.Join(objections, ", "), nil
		}
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, text)
		}
		if overlay == "" || tries == 2 {
			return "", err
		}
	}
}

// simFailure matches the check that a seed of the simulator has failed, and the seed.
var simFailure = regexp.MustCompile(`(?s)FAIL (\[.*?\]).*?(-seed \d+)`)

// sim runs the simulator.
func (h hunt) sim(ctx context.Context, overlay string, args []string) (string, error) {
	text, err := run(ctx, "go", append([]string{"run", "./test/sim", "-overlay=" + overlay}, args...)...)
	if found := simFailure.FindStringSubmatch(text); found != nil {
		return "sim " + found[2] + " " + found[1], nil
	}
	if err != nil {
		return "", fmt.Errorf("%w\n%s", err, text)
	}
	return "", nil
}

// broken lists the checks in a test/chaos report that found a violation. It omits those
// that examined nothing, and the one that fails if the run did not finish.
func broken(report []byte) (names []string) {
	var run struct {
		Checks []struct {
			Name       string
			Counted    int
			Wrong      int
			Violations []struct{ Text string }
		}
	}
	_ = json.Unmarshal(report, &run)
	for _, c := range run.Checks {
		if c.Wrong > 0 && c.Name != "the run completed" && (c.Counted > 0 || len(c.Violations) > 0 && c.Violations[0].Text != "saw nothing") {
			names = append(names, c.Name)
		}
	}
	return names
}

func run(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 5 * time.Second
	text, err := cmd.CombinedOutput()
	return string(text), err
}
