package main

import (
	"bufio"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// python is the interpreter that has the packages for the Python client's tests. It imports the client from its working directory.
const python = "client/python/tests/.venv/bin/python"

// clientTest runs some tests of the client for Python, JavaScript or Java, in a copy of its folder.
func (r *runner) clientTest(t trial, file, pattern string) (verdict, error) {
	variables, err := r.rig.ensureStarted(r)
	if err != nil {
		return verdict{}, err
	}

	client := filepath.Join(strings.Split(file, "/")[:2]...)
	copied := filepath.Join(t.folder, client)
	if err := copyClient(copied, filepath.Join(r.root, client)); err != nil {
		return verdict{}, err
	}
	// The tests run the recipes in the guides.
	if err := os.Symlink(filepath.Join(r.root, "docs"), filepath.Join(t.folder, "docs")); err != nil {
		return verdict{}, err
	}
	for path, text := range t.texts {
		if err := os.WriteFile(filepath.Join(t.folder, path), []byte(text), 0o600); err != nil {
			return verdict{}, err
		}
	}

	if filepath.Ext(file) == ".java" {
		return r.mavenTest(copied, variables, file, pattern)
	}

	file = filepath.Join(t.folder, file)
	report := filepath.Join(t.folder, "report.xml")
	program := []string{"node", "--test-reporter=junit", "--test-reporter-destination=" + report, "--test-name-pattern=" + pattern, file}
	if filepath.Ext(file) == ".py" {
		program = []string{filepath.Join(r.root, python), "-m", "pytest", "--exitfirst", "--junitxml=" + report, "-k", pattern, file}
	} else if err := r.build("sh", filepath.Join(copied, "test/pack.sh")); err != nil {
		return verdict{}, err
	}

	text, ok, err := r.run(copied, variables, program[0], program[1:]...)
	written, _ := os.ReadFile(report) // missing after a crash
	return junitVerdict(written, text, ok), err
}

// mavenTest builds the module that contains file in dir, and runs a test method of the file's class and its nested classes.
func (r *runner) mavenTest(dir string, variables []string, file, method string) (verdict, error) {
	module := strings.Split(file, "/")[2]
	class := strings.TrimSuffix(filepath.Base(file), ".java")
	text, ok, err := r.run(dir, variables, "mvn", "--batch-mode", "--quiet", "--projects", module, "--also-make",
		"-Dtest="+class+"*#"+method, "test")

	var reports []byte
	paths, _ := filepath.Glob(filepath.Join(dir, module, "target/surefire-reports/TEST-*.xml"))
	for _, path := range paths {
		report, readErr := os.ReadFile(path)
		err = errors.Join(err, readErr)
		reports = append(reports, report...)
	}
	return junitVerdict(reports, text, ok), err
}

// copyClient copies a client's folder. It only links to the libraries of its tests, which are large.
func copyClient(to, from string) error {
	entries, err := os.ReadDir(from)
	err = errors.Join(err, os.MkdirAll(to, 0o700))

	for _, entry := range entries {
		source, target := filepath.Join(from, entry.Name()), filepath.Join(to, entry.Name())
		switch {
		case entry.Name() == "node_modules" && filepath.Base(from) != "test": // the packed client, without the mutation
		case entry.Name() == "target": // Maven's classes and reports, without the mutation
		case entry.Name() == "node_modules", entry.Name() == ".venv":
			err = errors.Join(err, os.Symlink(source, target))
		case entry.IsDir():
			err = errors.Join(err, copyClient(target, source))
		default:
			text, readErr := os.ReadFile(source)
			err = errors.Join(err, readErr, os.WriteFile(target, text, 0o600))
		}
	}
	return err
}

// rig is the process of test/integration/clients, with the members and databases that all these tests share.
type rig struct {
	once      sync.Once
	cmd       *exec.Cmd
	variables []string
	err       error
}

// ensureStarted starts the rig on the first call, and returns its environment variables.
func (rg *rig) ensureStarted(r *runner) ([]string, error) {
	rg.once.Do(func() { rg.err = rg.launch(r) })
	return rg.variables, rg.err
}

func (rg *rig) launch(r *runner) error {
	program := filepath.Join(r.folder, "clients")
	err := errors.Join(
		r.build("go", "build", "-ldflags=-s -w", "-o", program, "./test/integration/clients"),
		r.build("client/python/tests/install.sh"),
		r.build("client/js/test/install.sh"),
	)
	if err != nil {
		return err
	}

	cmd := command(r.ctx, program)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	rg.cmd = cmd

	for lines := bufio.NewScanner(out); lines.Scan(); {
		variable, ok := strings.CutPrefix(lines.Text(), "export ")
		if !ok { // its last line says that it is ready
			return nil
		}
		rg.variables = append(rg.variables, strings.ReplaceAll(variable, "'", ""))
	}
	return errors.New("the rig of test/integration/clients has not started")
}

func (rg *rig) close() {
	if rg.cmd != nil {
		_ = rg.cmd.Process.Signal(os.Interrupt)
		_ = rg.cmd.Wait()
	}
}
