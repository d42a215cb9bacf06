package main

import (
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// After a change to the source or its tests, this reports which mutants need updating.
func TestMutantsFitTheSource(t *testing.T) {
	const root = "../../.."
	seen := map[string]bool{}
	for _, m := range mutants() {
		texts, err := m.apply(root)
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

		where, pattern, _ := strings.Cut(m.tests, " ")
		files := []string{filepath.Join(root, where)}
		names := strings.Split(pattern, "|")
		before, after := "", ""
		switch filepath.Ext(where) {
		case "":
			files, _ = filepath.Glob(filepath.Join(root, where, "*_test.go"))
			before, after = "\nfunc ", "(t *testing.T) {"
		case ".py":
			names = strings.Fields(pattern)[:1] // the rest selects parameters
			before = "def "
		case ".java":
			before, after = "void ", "("
		}

		for _, name := range names {
			if !slices.ContainsFunc(files, func(file string) bool { return strings.Contains(require.File(t, file), before+name+after) }) {
				t.Errorf("mutant %q: %s has no test %s", m.name, where, name)
			}
		}
	}
}

func TestTranscriptVerdict(t *testing.T) {
	const failure = `testdata/queues.txt:9: the result: got "holds", want "waits"`
	const output = "    testscript.go:609: WORK=$WORK\n        \n        FAIL: " + failure + "\n--- FAIL: TestRulesOfQueues (0.00s)\n"

	if got := goVerdict(output, false, nil); got.outcome != killed || got.text != failure {
		t.Errorf("got %s: %s; want %s: %s", got.outcome, got.text, killed, failure)
	}
}

func TestJUnitVerdict(t *testing.T) {
	for _, c := range []struct {
		test string // the contents of its element
		ok   bool
		want outcome
	}{
		{``, true, survived},
		{`<skipped/>`, true, notJudged},
		{`<failure message="assert 1 == 2"/>`, false, killed},
		{`<failure message="TimeoutError"/>`, false, timedOut},
		{`<error message="failed on setup"/>`, false, crashed},
		{`<failure type="testCodeFailure" message="Missing expected rejection"/>`, false, killed},
		{`<failure type="testTimeoutFailure" message="test timed out after 300000ms"/>`, false, timedOut},
		{`<failure type="org.opentest4j.AssertionFailedError" message="expected: 601"/>`, false, killed},
		{`<error type="java.lang.NullPointerException"/>`, false, crashed},
		{`<failure type="cancelledByParent" message="test did not finish before its parent"/>`, false, crashed},
	} {
		report := `<testsuites><testsuite><testcase name="a">` + c.test + `</testcase></testsuite></testsuites>`
		if got := junitVerdict([]byte(report), "", c.ok); got.outcome != c.want {
			t.Errorf("%s: got %s, want %s", c.test, got.outcome, c.want)
		}
	}

	if got := junitVerdict(nil, "Killed", false); got.outcome != crashed {
		t.Errorf("without a report: got %s, want %s", got.outcome, crashed)
	}
}

func TestChaosVerdict(t *testing.T) {
	for check, want := range map[string]outcome{
		`{"name": "kept"}`: survived,
		`{"name": "broken", "violations": [{"text": "a is lost"}]}`:            killed,
		`{"name": "unseen", "violations": [{"text": "saw nothing"}]}`:          crashed,
		`{"name": "the run completed", "violations": [{"text": "no leader"}]}`: crashed,
	} {
		if got := chaosVerdict([]byte(`{"checks": [`+check+`]}`), "", want == survived); got.outcome != want {
			t.Errorf("%s: got %s, want %s", check, got.outcome, want)
		}
	}
}

func TestSimVerdict(t *testing.T) {
	for failure, want := range map[string]outcome{
		"[tokens rise in grant order] a at 3 s: b was granted token 4": killed,
		"[the run completes] at 900 s: the clients do not stop":        timedOut,
		"[no process crashes] exit status 2: SIGQUIT: quit":            timedOut,
		"[no process crashes] exit status 2: panic: oh":                crashed,
		"unexpected end of JSON input":                                 notJudged,
	} {
		if got := simVerdict("FAIL "+failure+"\n     go run ./test/faults/sim -seed 7\n", false); got.outcome != want {
			t.Errorf("%s: got %s, want %s", failure, got.outcome, want)
		}
	}
}
