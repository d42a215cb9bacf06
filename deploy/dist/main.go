// Dist builds everything that a release ships in the directory dist, and publishes nothing. docs/design/releasing.md lists the files.
// A clean checkout of the same commit produces the same bytes if it is built with the same versions of Go, npm and the JDK.
//
// It runs at the top of the tree. The arguments are the systems to build binaries for, and default to all five:
//
//	go run ./deploy/dist [linux/amd64 ...]
package main

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const folder = "dist"

// release is a release that is being built.
type release struct {
	version string
	work    string // a temporary directory
}

func main() {
	log.SetFlags(0)
	systems := os.Args[1:]
	if len(systems) == 0 {
		systems = []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64", "windows/amd64"}
	}
	if err := buildAll(systems); err != nil {
		log.Fatal("dist: ", err)
	}
}

func buildAll(systems []string) error {
	version, err := commonVersion(os.DirFS("."))
	if err != nil {
		return err
	}

	if err := cmp.Or(os.RemoveAll(folder), os.Mkdir(folder, 0o755)); err != nil {
		return err
	}

	work, err := os.MkdirTemp("", "fencelock-dist-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	r := release{version, work}

	// The packages come first, so that a missing tool is noticed before the long compilation.
	fmt.Println("building the packages of", version)
	for _, build := range []func() error{r.buildChart, r.buildNPMPackage, r.buildWheel, r.buildJars} {
		if err := build(); err != nil {
			return err
		}
	}

	if err := r.writeLicenses(systems); err != nil {
		return err
	}
	if err := r.buildBinaries(systems); err != nil {
		return err
	}
	return writeSums()
}

// file returns the path of the release's file whose name ends with suffix.
func (r release) file(suffix string) string {
	return filepath.Join(folder, "fencelock-"+r.version+suffix)
}

// run runs a command with additional environment variables. Its output is shown only if it fails.
func run(cmd *exec.Cmd, variables ...string) error {
	cmd.Env = append(cmd.Environ(), variables...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}

// writeSums writes and prints the checksums, in the format of "sha256sum --check".
func writeSums() error {
	files, err := os.ReadDir(folder)
	if err != nil {
		return err
	}

	var sums strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join(folder, file.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(text), file.Name())
	}

	fmt.Print(sums.String())
	return os.WriteFile(filepath.Join(folder, "SHA256SUMS"), []byte(sums.String()), 0o644)
}
