package main

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// After a change to the source or its tests, this reports which mutants need updating.
func TestMutantsFitTheSource(t *testing.T) {
	const root = "../.."
	seen := map[string]bool{}
	for i, m := range mutants {
		if m.name == "" {
			continue
		}
		texts, err := mutate(root, i)
		if err != nil {
			t.Error(err)
		}
		for file, text := range texts {
			if filepath.Ext(file) != ".go" {
				continue
			}
			if _, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution); err != nil {
				t.Errorf("mutant %q: %v", m.name, err)
			}
		}
		if seen[m.name] {
			t.Errorf("there are two mutants %q", m.name)
		}
		seen[m.name] = true
		pkg, names, _ := strings.Cut(m.tests, " ")
		files, _ := filepath.Glob(filepath.Join(root, pkg, "*_test.go"))
		for _, name := range strings.Split(names, "|") {
			if !slices.ContainsFunc(files, func(file string) bool {
				text, _ := os.ReadFile(file)
				return strings.Contains(string(text), "\nfunc "+name+"(t *testing.T) {")
			}) {
				t.Errorf("mutant %q: %s has no test %s", m.name, pkg, name)
			}
		}
	}
}

// Only a violation kills a mutant.
func TestBroken(t *testing.T) {
	got := broken([]byte(`{"checks": [
		{"name": "kept", "counted": 5},
		{"name": "broken", "counted": 5, "wrong": 1, "violations": [{"text": "a is lost"}]},
		{"name": "broken and nothing counted", "wrong": 1, "violations": [{"text": "b is left"}]},
		{"name": "unseen", "wrong": 1, "violations": [{"text": "saw nothing"}]},
		{"name": "the run completed", "counted": 1, "wrong": 1, "violations": [{"text": "no leader"}]}]}`))
	if want := []string{"broken", "broken and nothing counted"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
