// Package testbinary builds a program once for all tests of a package.
package testbinary

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"
)

// variable tells the tests and their child processes where Main built the program.
const variable = "FENCELOCK_TEST_BINARY"

func Path() string { return os.Getenv(variable) }

// Main parses flags, builds the program in a temporary directory, runs the package's
// tests, removes the directory, and fails if goroutines leak:
//
//	func TestMain(m *testing.M) { testbinary.Main(m, build) }
func Main(m *testing.M, build func(dir string) (path string, err error)) {
	flag.Parse()
	dir, err := prepare(build)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = os.RemoveAll(dir)
		os.Exit(code)
	}))
}

func prepare(build func(dir string) (string, error)) (dir string, err error) {
	if dir, err = os.MkdirTemp("", "fencelock-test-binary-"); err != nil {
		return "", err
	}
	path, err := build(dir)
	return dir, errors.Join(err, os.Setenv(variable, path))
}
