//go:build long

package main

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/require"
)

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
