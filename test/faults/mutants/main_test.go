package main

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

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

// Mutants make a real test fail in every possible way. Only a failure of the test's own assertion is a kill.
func TestOnlyAnAssertionKills(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"go.mod": "module subject\n",
		"subject.go": `package subject
			import ("os"; "time")
			var _, _ = os.Exit, time.Sleep
			func answer() int { return 42 }`,
		"subject_test.go": `package subject
			import "testing"
			func TestAnswer(t *testing.T) {
				t.Log("this is no objection")
				t.Run("sub", func(t *testing.T) {
					t.Log("nor is this")
					if got := answer(); got != 42 { t.Errorf("got %d,\nwant 42", got) }
				})
			}
			func check(t *testing.T) {
				t.Helper()
				t.Log("this is no objection")
				if answer() != 42 { t.Error("a wrong answer") }
				t.Log("it has answered", answer())
			}
			func TestHelper(t *testing.T) { check(t) }
			func TestSkipped(t *testing.T) { t.SkipNow() }
			func TestBroken(t *testing.T) { t.Error("always") }`,
	} {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}

	r, err := newRunner(t.Context(), time.Minute)
	require.NoError(t, err)
	defer r.close()

	for _, c := range []struct {
		test, body string
		want       outcome
		text       string
	}{
		{"TestAnswer", "return 41", killed, "TestAnswer/sub: subject_test.go:7: got 41, want 42"},
		{"TestHelper", "return 41", killed, "a wrong answer"},
		{"TestAnswer", "return 6 * 7", survived, "passes"},
		{"TestAnswer", `panic("oh")`, crashed, "panic: oh"},
		{"TestAnswer", "os.Exit(1); return 0", crashed, ""},
		{"TestAnswer", "return nothing", notJudged, "undefined: nothing"},
		{"TestSkipped", "return 41", notJudged, "SKIP"},
		{"TestMissing", "return 41", notJudged, "no tests to run"},
		{"TestBroken", "return 41", notJudged, "fails without a mutant"},
		{"TestAnswer", "time.Sleep(time.Hour); return 41", timedOut, ""},
	} {
		if c.want == timedOut { // the run without a mutant is not repeated
			r.timeout = 100 * time.Millisecond
		}
		got := r.evaluate(r.tests(), mutant{tests: "./ " + c.test, changes: []change{{"subject.go", "return 42", c.body}}})
		if got.outcome != c.want || !strings.Contains(got.text, c.text) {
			t.Errorf("%s with %s: got %s: %s; want %s: %s", c.test, c.body, got.outcome, got.text, c.want, c.text)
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
