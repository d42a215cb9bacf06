package main

import (
	"cmp"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

// component describes a component of the programs in CycloneDX's format.
type component struct {
	Type    string `json:"type"`
	Name    string `json:"name"`
	Version string `json:"version"`
	PURL    string `json:"purl"`
}

// buildBinaries builds a static program for each system, and one software bill of materials for all of them.
func (r release) buildBinaries(systems []string) error {
	stdlib := component{"library", "stdlib", runtime.Version(), "pkg:golang/stdlib@" + strings.TrimPrefix(runtime.Version(), "go")}
	parts := map[component]bool{stdlib: true}

	for _, target := range systems {
		system, arch, ok := strings.Cut(target, "/")
		if !ok {
			return fmt.Errorf("%q is not a system, such as linux/amd64", target)
		}
		file := r.file("-" + system + "-" + arch)
		if system == "windows" {
			file += ".exe"
		}

		fmt.Println("building for", target)
		build := exec.Command("go", "build", "-buildvcs=auto", "-trimpath", "-tags=grpcnotrace", "-ldflags=-s -w",
			"-o", file, "./cmd/fencelock")
		if err := run(build, "GOOS="+system, "GOARCH="+arch, "CGO_ENABLED=0", "GOAMD64=v1", "GOARM64=v8.0", "GOFLAGS="); err != nil {
			return err
		}

		info, err := buildinfo.ReadFile(file)
		if err != nil {
			return err
		}
		for _, module := range info.Deps {
			parts[libraryOf(module)] = true
		}
	}

	return writeBill(r.file(".cdx.json"), r.version, parts)
}

// writeLicenses writes the licenses and notices of everything that the systems' binaries link into one file.
func (r release) writeLicenses(systems []string) error {
	collect := exec.Command("go", append([]string{"run", "./deploy/licenses"}, systems...)...)
	collect.Env = append(collect.Environ(), "GOFLAGS=")
	collect.Stderr = os.Stderr
	text, err := collect.Output()
	if err != nil {
		return fmt.Errorf("%s: %w", collect, err)
	}
	return os.WriteFile(r.file("-third-party-licenses.txt"), text, 0o644)
}

func libraryOf(m *debug.Module) component {
	if m.Replace != nil {
		m = m.Replace
	}
	return component{"library", m.Path, m.Version, "pkg:golang/" + m.Path + "@" + m.Version}
}

func writeBill(path, version string, parts map[component]bool) error {
	program := component{"application", "fencelock", version, "pkg:golang/github.com/fencelock/fencelock@v" + version}
	text, err := json.MarshalIndent(map[string]any{
		"bomFormat":   "CycloneDX",
		"specVersion": "1.6",
		"version":     1,
		"metadata":    map[string]any{"component": program},
		"components": slices.SortedFunc(maps.Keys(parts), func(a, b component) int {
			return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.Version, b.Version))
		}),
	}, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}
