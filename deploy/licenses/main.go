// Licenses prints the licenses and notices of all the code that fencelock's binary links: Go's standard library and
// other people's modules. Both "make dist" and the Dockerfile ship its output. It fails if a module has no license.
//
// It runs at the top of the tree, and needs no network once the modules have been downloaded. The arguments are the
// systems that the binary is built for, and default to this machine's:
//
//	go run ./deploy/licenses [linux/amd64 ...]
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

// These match the names of files such as LICENSE, LICENSE.libyaml and NOTICE.txt.
var (
	licenseName = regexp.MustCompile(`(?i)^(licen[cs]e|copying)([.-]|$)`)
	noticeName  = regexp.MustCompile(`(?i)^(notice|patents|copyright)([.-]|$)`)
)

// linkedPackage has the fields that we need from the output of "go list".
type linkedPackage struct {
	Dir    string
	Module struct { // empty for the standard library
		Path, Version, Dir string
		Main               bool
	}
}

func main() {
	log.SetFlags(0)
	systems := os.Args[1:]
	if len(systems) == 0 {
		systems = []string{runtime.GOOS + "/" + runtime.GOARCH}
	}

	text, err := collect("./cmd/fencelock", systems)
	if err == nil {
		_, err = os.Stdout.WriteString(text)
	}
	if err != nil {
		log.Fatal("licenses: ", err)
	}
}

// collect returns the texts for everything that a program links on any of the systems, sorted by module and file.
func collect(program string, systems []string) (string, error) {
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("find GOROOT: %w", err)
	}

	files := map[string]string{} // paths by their headings
	for _, system := range systems {
		packages, err := listPackages(program, system)
		if err != nil {
			return "", err
		}
		for _, p := range packages {
			if p.Module.Path == "" {
				p.Module.Path, p.Module.Version = "Go", runtime.Version()
				p.Module.Dir = strings.TrimSpace(string(goroot))
			}
			if err := p.addFiles(files); err != nil {
				return "", err
			}
		}
	}

	var out strings.Builder
	out.WriteString("fencelock's binary contains third-party software. These are its licenses and notices.\n")
	for _, heading := range slices.Sorted(maps.Keys(files)) {
		text, err := os.ReadFile(files[heading])
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&out, "\n\n==== %s ====\n\n%s", heading, text)
	}
	return out.String(), nil
}

// listPackages returns the packages that a program links on a system, except those of the main module.
func listPackages(program, system string) ([]linkedPackage, error) {
	goos, goarch, _ := strings.Cut(system, "/")
	list := exec.Command("go", "list", "-deps", "-json=Dir,Module", program)
	list.Env = append(list.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("list the packages for %s: %w", system, err)
	}

	var packages []linkedPackage
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p linkedPackage
		if err := decoder.Decode(&p); err != nil {
			return nil, err
		}
		if !p.Module.Main {
			packages = append(packages, p)
		}
	}
	return packages, nil
}

// addFiles adds the texts in each directory from the top of the package's module down to the package itself, because
// code that a module has copied from elsewhere keeps its own license.
func (p linkedPackage) addFiles(files map[string]string) error {
	module := p.Module.Path + " " + p.Module.Version
	below, err := filepath.Rel(p.Module.Dir, p.Dir)
	if err != nil {
		return fmt.Errorf("find the top of %s: %w", module, err)
	}

	dir, licensed := "", false
	for step := range strings.SplitSeq("./"+filepath.ToSlash(below), "/") {
		dir = filepath.Join(dir, step)
		entries, err := os.ReadDir(filepath.Join(p.Module.Dir, dir))
		if err != nil {
			return err
		}

		for _, entry := range entries {
			name := entry.Name()
			if entry.IsDir() || filepath.Ext(name) == ".go" {
				continue
			}
			if licenseName.MatchString(name) || noticeName.MatchString(name) {
				file := filepath.Join(dir, name)
				files[module+": "+filepath.ToSlash(file)] = filepath.Join(p.Module.Dir, file)
			}
			licensed = licensed || licenseName.MatchString(name)
		}
	}

	if !licensed {
		return fmt.Errorf("%s has no license file for the package in %s", module, p.Dir)
	}
	return nil
}
