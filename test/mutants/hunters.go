package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// tests runs the tests that a mutant names.
func (h *hunt) tests() hunter {
	return hunter{
		key: func(m mutant) string { return m.tests },
		run: func(t trial) (verdict, error) {
			where, pattern, _ := strings.Cut(t.tests, " ")
			if filepath.Ext(where) != "" {
				return h.clientTest(t, where, pattern)
			}
			return h.goTest(t, where, pattern)
		},
	}
}

// goTest builds and runs the tests of a package. Without a mutant, each package is built only once.
func (h *hunt) goTest(t trial, pkg, pattern string) (verdict, error) {
	binary := filepath.Join(t.folder, "mutant.test")
	build := func() error {
		return h.build("go", "test", "-c", "-overlay="+t.overlay, "-vet=off", "-ldflags=-s -w", "-o", binary, pkg)
	}
	var err error
	if t.overlay == "" {
		binary = filepath.Join(h.folder, strings.ReplaceAll(filepath.Clean(pkg), "/", "_")+".test")
		err = h.binaries.get(pkg, build)
	} else {
		err = build()
	}
	if err != nil {
		return verdict{}, err
	}
	variables := []string{"MUTANT_OVERLAY=" + t.overlay} // for tests that build a program
	text, ok, err := h.run(pkg, variables, binary, "-test.v", "-test.failfast", "-test.run=^("+pattern+")$")
	return goVerdict(text, ok, t.baseline.logs), err
}

// chaos runs test/chaos, whose clients and members are both built with the overlay.
// Fault timing is random, so it may run twice.
func (h *hunt) chaos() hunter {
	return hunter{
		key: func(m mutant) string { return "chaos " + strings.Join(m.chaos, " ") },
		run: func(t trial) (verdict, error) {
			program := filepath.Join(t.folder, "chaos")
			if err := h.build("go", "build", "-overlay="+t.overlay, "-ldflags=-s -w", "-o", program, "./test/chaos"); err != nil {
				return verdict{}, err
			}
			for tries := 1; ; tries++ {
				report := filepath.Join(t.folder, fmt.Sprint(tries, ".json"))
				text, ok, err := h.run("", nil, program, append([]string{"-json=" + report, "-overlay=" + t.overlay}, t.chaos...)...)
				written, _ := os.ReadFile(report) // missing if the run could not start
				v := chaosVerdict(written, text, ok)
				if err != nil || v.outcome == killed || t.overlay == "" || tries == 2 {
					return v, err
				}
			}
		},
	}
}

// sim runs the first seeds of the simulator, one at a time.
func (h *hunt) sim(seeds int) hunter {
	flags := fmt.Sprint("-first 1 -for 1m -seeds ", seeds)
	return hunter{
		key: func(mutant) string { return "sim " + flags },
		run: func(t trial) (verdict, error) {
			// The simulator's own limit is out of reach: it would report success for the seeds that it has not run.
			minutes := fmt.Sprint("-minutes=", 2*h.timeout.Minutes())
			args := []string{"run", "./test/sim", "-overlay=" + t.overlay, "-failfast", "-parallel=1", minutes}
			text, ok, err := h.run("", nil, "go", append(args, strings.Fields(flags)...)...)
			return simVerdict(text, ok), err
		},
	}
}

// linkedIntoSim returns the mutants that change only files of which the simulator is built.
func (h *hunt) linkedIntoSim(all []mutant) ([]mutant, error) {
	const format = `{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}{{range .EmbedFiles}}{{$.Dir}}/{{println .}}{{end}}`
	text, ok, err := h.run("", []string{"CGO_ENABLED=0"}, "go", "list", "-deps", "-tags=sim", "-f", format, "./test/sim/storm")
	if !ok {
		return nil, fmt.Errorf("list the files of the simulator: %v\n%s", err, text)
	}
	files := strings.Split(text, "\n")
	absent := func(c change) bool { return !slices.Contains(files, filepath.Join(h.root, c.file)) }
	return slices.DeleteFunc(slices.Clone(all), func(m mutant) bool { return slices.ContainsFunc(m.changes, absent) }), nil
}
