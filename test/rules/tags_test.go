package rules

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	buildConstraint = regexp.MustCompile(`(?m)^//go:build (.*)`)
	buildTag        = regexp.MustCompile(`\w+`)
)

// With a misspelled tag, a file's tests would never run, and nothing would say so.
func TestBuildTagsAreKnown(t *testing.T) {
	known := []string{"long", "system", "release", "race", "unix", "linux", "darwin", "windows"}

	for file, text := range loadTree(t) {
		constraint := buildConstraint.FindStringSubmatch(text)
		if constraint == nil || !strings.HasSuffix(file, "_test.go") {
			continue
		}
		for _, tag := range buildTag.FindAllString(constraint[1], -1) {
			if !slices.Contains(known, tag) {
				t.Errorf("%s: got the build tag %q, want one of %q; see CONTRIBUTING.md", file, tag, known)
			}
		}
	}
}
