package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// tests runs the tests that a mutant names.
func (r *runner) tests() detector {
	return detector{
		key: func(m mutant) string { return m.tests },
		run: func(t trial) (verdict, error) {
			where, pattern, _ := strings.Cut(t.tests, " ")
			if filepath.Ext(where) != "" {
				return r.clientTest(t, where, pattern)
			}
			return r.goTest(t, where, pattern)
		},
	}
}

// goTest builds and runs the tests of a package. Without a mutant, each package is built only once.
func (r *runner) goTest(t trial, pkg, pattern string) (verdict, error) {
	binary := filepath.Join(t.folder, "mutant.test")
	build := func() error {
		return r.build("go", "test", "-c", "-tags=long,system,release", "-overlay="+t.overlay,
			"-vet=off", "-ldflags=-s -w", "-o", binary, pkg)
	}

	var err error
	if t.overlay == "" {
		binary = filepath.Join(r.folder, strings.ReplaceAll(filepath.Clean(pkg), "/", "_")+".test")
		err = r.binaries.get(pkg, build)
	} else {
		err = build()
	}
	if err != nil {
		return verdict{}, err
	}

	variables := []string{"MUTANT_OVERLAY=" + t.overlay} // read by the tests of test/faults/sim, which build the simulator
	text, ok, err := r.run(pkg, variables, binary, "-test.v", "-test.failfast", "-test.run=^("+pattern+")$")
	return goVerdict(text, ok, t.baseline.logs), err
}

// chaosTries is how many chaos runs a mutant has to survive. A fault exposes it only at the right moment, such as between
// a holder's read and its write. On a busy machine, 8 of 94 deleted claims did so, and a run deletes about eight.
// So one run misses such a mutant half of the time, and ten miss it about once in a thousand times.
const chaosTries = 10

// chaos runs test/faults/chaos, whose clients and members are both built with the overlay.
// It stops at the first run that kills the mutant.
func (r *runner) chaos() detector {
	return detector{
		key: func(m mutant) string { return "chaos " + strings.Join(m.chaos, " ") },
		run: func(t trial) (verdict, error) {
			program := filepath.Join(t.folder, "chaos")
			if err := r.build("go", "build", "-overlay="+t.overlay, "-ldflags=-s -w", "-o", program, "./test/faults/chaos"); err != nil {
				return verdict{}, err
			}

			for tries := 1; ; tries++ {
				report := filepath.Join(t.folder, fmt.Sprint(tries, ".json"))
				text, ok, err := r.run("", nil, program, append([]string{"-json=" + report, "-overlay=" + t.overlay}, t.chaos...)...)
				written, _ := os.ReadFile(report) // missing if the run could not start
				v := chaosVerdict(written, text, ok)
				if err != nil || v.outcome == killed || t.overlay == "" || tries == chaosTries {
					return v, err
				}
			}
		},
	}
}

// sim runs the seeds of the simulator's gate, one at a time: the first n, or all if n is 0.
func (r *runner) sim(n int) detector {
	return detector{
		key: func(mutant) string { return "sim" },
		run: func(t trial) (verdict, error) {
			text, ok, err := r.run("", nil, "go", "run", "./test/faults/sim", "-overlay="+t.overlay,
				"-gate", fmt.Sprint("-seeds=", n), "-failfast", "-parallel=1")
			return simVerdict(text, ok), err
		},
	}
}

// otherFence matches the files of the fences that the simulator links for the sake of test/faults/chaos, and never calls.
var otherFence = regexp.MustCompile(`^fencing/\w+fence/`)

// linkedIntoSim returns the mutants that change only files which the simulator runs.
func (r *runner) linkedIntoSim(all []mutant) ([]mutant, error) {
	const format = `{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}{{range .EmbedFiles}}{{$.Dir}}/{{println .}}{{end}}`
	text, ok, err := r.run("", []string{"CGO_ENABLED=0"}, "go", "list", "-deps", "-tags=sim", "-f", format,
		"./test/faults/sim/storm", "./cmd/internal/gateway") // only the simulator's overlay imports the gateway
	if !ok {
		return nil, fmt.Errorf("list the files of the simulator: %v\n%s", err, text)
	}

	files := strings.Split(text, "\n")
	absent := func(c change) bool {
		return !slices.Contains(files, filepath.Join(r.root, c.file)) || otherFence.MatchString(c.file)
	}
	return slices.DeleteFunc(slices.Clone(all), func(m mutant) bool { return slices.ContainsFunc(m.changes, absent) }), nil
}
