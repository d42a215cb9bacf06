//go:build release && linux

package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// programs has Git's pathspecs for what users copy, and for the tests that run it. All of that comes from the last release.
var programs = []string{
	"README.md", "docs", "examples", "test/docs", "test/integration/clients",
	"client/*example*_test.go", "fencing/*example*_test.go",

	"client/python/README.md", "client/python/examples", "client/python/tests/project", "client/python/tests/recipes.py",
	"client/python/tests/test_alembic.py", "client/python/tests/test_django.py", "client/python/tests/test_guide.py",
	"client/python/tests/test_scenarios.py", "client/python/tests/test_transfer.py",

	"client/js/README.md", "client/js/examples", "client/js/test/*.ts", "client/js/test/guide.js", "client/js/test/scenarios.js",
	"client/js/test/stacks.js", "client/js/test/libraries.test.js", "client/js/test/migrations.test.js",
	"client/js/test/package.test.js", "client/js/test/transfer.test.js",

	"client/java/*/src/test/resources/*", "client/java/*/src/test/java/com/example/*", "client/java/*GuideTest.java",
	"client/java/*/ExistingLocksTest.java", "client/java/*/ClusterJobsTest.java",
}

// otherTests has the pathspecs of today's tests that are left out, so that only the programs are compiled and run. The
// tests' helpers stay, because they reach into today's libraries.
var otherTests = []string{
	"client/*_test.go", "client/python/tests/test_*.py", "client/js/test/*.test.js", "client/java/*Test.java",
}

// The examples and the guides of the last release work with today's libraries and members. The tests that ran them at that
// release run them again, in a copy of the working tree.
func TestProgramsOfTheLastRelease(t *testing.T) {
	tree := t.TempDir()
	copyWorkingTree(t, tree, slices.Concat(programs, otherTests))
	extract(t, lastRelease(t), tree, programs...)
	takeSteps(t, tree)
	fitTestsToToday(t, tree)

	const rig = "./test/integration/clients"
	for _, suite := range []struct {
		name, module, tests string
		packages            []string
	}{
		{"Go examples", "examples", "", []string{"-mod=mod", "./..."}}, // today's go.mod may require newer libraries
		{"Go packages", ".", "Example", []string{"./client/...", "./fencing/..."}},
		{"pages", ".", "Test(Readme|Tutorial|.*Page|CurlTransfer|BringBackOneAccount)$", []string{"./test/docs"}},
		{"Python", ".", "TestPython$", []string{rig}},
		{"JavaScript", ".", "TestJavaScript$", []string{rig}},
		{"Java", ".", "TestJava$", []string{rig}},
		{"all languages", ".", "Test(HTTPGuide|RedisGuide|RedisGuideInPython|GuidesInProduction|Leaders)$", []string{rig}},
	} {
		t.Run(suite.name, func(t *testing.T) {
			const tags = "-tags=long,system,release,nomsgpack"
			args := []string{"test", "-trimpath", tags, "-vet=off", "-count=1", "-timeout=20m", "-run=" + suite.tests}
			cmd := exec.CommandContext(t.Context(), "go", append(args, suite.packages...)...)
			cmd.Dir = filepath.Join(tree, suite.module)
			cmd.Env = append(cmd.Environ(), "TEST_STRICT=true") // a skipped test would look like a passed one

			if out, err := cmd.CombinedOutput(); err != nil || !passed.Match(out) {
				t.Errorf("%s: got %v, want its tests to run and pass. If the break is intended, add its step; see doc.go.\n%s", cmd, err, out)
			}
		})
	}
}

// passed matches the line that go test prints for a package in which it has run at least one test.
var passed = regexp.MustCompile(`(?m)^ok\s.*\ds$`)

// copyWorkingTree copies the files that Git does not ignore, except for those that match a pathspec.
func copyWorkingTree(t *testing.T, dir string, except []string) {
	t.Helper()
	const script = `git ls-files -z --cached --others --exclude-standard -- "$@" |
	tar --null --files-from - --ignore-failed-read -c | tar -x -C "$0"`

	args := []string{"-o", "pipefail", "-c", script, dir}
	for _, pathspec := range except {
		args = append(args, ":!"+pathspec)
	}
	run(t, root, "bash", args...)
}

// takeSteps applies the patches in testdata/steps. Each begins with a quotation of its step in CHANGELOG.md, so that the
// programs get no change that users are not told to make.
func takeSteps(t *testing.T, tree string) {
	t.Helper()
	unwrap := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	_, upgrading, _ := strings.Cut(require.File(t, root, "CHANGELOG.md"), "\n## Upgrading\n")
	upgrading, _, _ = strings.Cut(upgrading, "\n## ")

	here := require.Must(os.Getwd())(t)
	for _, patch := range require.Must(filepath.Glob("testdata/steps/*.patch"))(t) {
		step, _, _ := strings.Cut(require.File(t, patch), "diff --git ")
		if unwrap(step) == "" || !strings.Contains(unwrap(upgrading), unwrap(step)) {
			t.Fatalf(`%s begins with %q, want a quotation from "Upgrading" in CHANGELOG.md`, patch, step)
		}
		run(t, tree, "git", "apply", filepath.Join(here, patch))
	}
}

// fitTestsToToday makes the last release's tests fit today's pins. It changes nothing that users copy.
func fitTestsToToday(t *testing.T, tree string) {
	t.Helper()
	const javaPins, jsPins = "void pomNamesTheTestedVersions", `("has a recipe for each library that is tested, at its version"`

	for _, edit := range []struct{ file, from, to string }{
		// These two run no program. They compare the versions in the old guides with today's pins, which move on.
		{"client/java/fencelock/src/test/java/io/github/fencelock/GuideTest.java", "@Test\n    " + javaPins, javaPins},
		{"client/js/test/package.test.js", "it" + jsPins, "void " + jsPins},
	} {
		file := filepath.Join(tree, edit.file)
		text := require.File(t, file)
		if strings.Count(text, edit.from) != 1 {
			t.Fatalf("%s: want %q exactly once", edit.file, edit.from)
		}
		require.NoError(t, os.WriteFile(file, []byte(strings.Replace(text, edit.from, edit.to, 1)), 0o644))
	}
}
