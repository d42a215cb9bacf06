package main

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"html"
	"regexp"
	"strings"
)

// outcome says whether a detector has killed a mutant. All outcomes but a kill are in capitals, to stand out.
type outcome string

const (
	killed    outcome = "killed"
	survived  outcome = "SURVIVED"
	timedOut  outcome = "TIMED OUT"
	crashed   outcome = "CRASHED"    // the detector has failed, but no assertion has
	notJudged outcome = "NOT JUDGED" // the mutant does not build, or its detector is skipped or fails without it
)

// verdict is the result of one run of a detector.
type verdict struct {
	outcome outcome
	text    string          // after a kill, the test or check that failed, and its first message
	logs    map[string]bool // after Go tests have passed, their log messages and each message's source position
}

func kill(by, message string) verdict {
	return verdict{outcome: killed, text: fmt.Sprintf("%s: %.240s", by, strings.Join(strings.Fields(message), " "))}
}

var panicked = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)

// crash returns the verdict on a program that has failed although no assertion has.
func crash(output string) verdict {
	if reason := panicked.FindString(output); reason != "" {
		return verdict{outcome: crashed, text: reason}
	}
	return verdict{outcome: crashed, text: output[max(len(output)-2000, 0):]}
}

var (
	goTestName = regexp.MustCompile(`^=== (?:RUN|CONT|NAME) +(\S+)`)
	goMessage  = regexp.MustCompile(`^ +(\w+\.go:\d+)(: .*)`)
	goFailure  = regexp.MustCompile(`(?m)^ *--- FAIL: (\S+)`)
	goSkip     = regexp.MustCompile(`--- SKIP: .*|no tests to run`)
	number     = regexp.MustCompile(`\d[\w.µ]*`) // matches a number and its unit

	// transcriptFailure matches the line of a transcript that did not hold. testscript reports it at the end of one long log message.
	transcriptFailure = regexp.MustCompile(`(?m)^ +FAIL: (testdata/\S+:\d+): (.*)`)

	// continuation matches the start of a message's second or later line. The results of subtests are indented, too.
	continuation = regexp.MustCompile(`\n {8,}([^ -])`)
)

// goVerdict interprets the output of a test binary that has run with -test.v. In that output a failure looks like a log
// message, so goVerdict ignores the messages that the tests also log when they pass, whatever numbers they contain. After
// a panic, which also fails a test, it ignores every message from the same source positions.
func goVerdict(output string, ok bool, logs map[string]bool) verdict {
	if found := transcriptFailure.FindStringSubmatch(output); found != nil && !ok {
		return kill(found[1], found[2])
	}

	failed := map[string]bool{}
	for _, found := range goFailure.FindAllStringSubmatch(output, -1) {
		failed[found[1]] = true
	}
	hasPanicked := panicked.MatchString(output)

	var test string
	logged := map[string]bool{}
	for line := range strings.Lines(continuation.ReplaceAllString(output, " $1")) {
		if found := goTestName.FindStringSubmatch(line); found != nil {
			test = found[1]
		} else if found := goMessage.FindStringSubmatch(line); found != nil {
			position, message := found[1], found[1]+number.ReplaceAllString(found[2], "")
			if failed[test] && !logs[message] && !(hasPanicked && logs[position]) {
				return kill(test, line)
			}
			logged[position], logged[message] = true, true
		}
	}

	if !ok {
		return crash(output)
	}
	if skip := goSkip.FindString(output); skip != "" {
		return verdict{outcome: notJudged, text: skip}
	}
	return verdict{outcome: survived, logs: logged}
}

// junitVerdict interprets the report of pytest, Node's test runner or Maven's Surefire.
func junitVerdict(report []byte, output string, ok bool) verdict {
	var passed bool
	var timeout string
	decoder := xml.NewDecoder(bytes.NewReader(report))
	for token, err := decoder.Token(); err == nil; token, err = decoder.Token() {
		start, _ := token.(xml.StartElement)
		var test struct {
			Name    string    `xml:"name,attr"`
			Skipped *struct{} `xml:"skipped"`
			Failure *struct { // a failed fixture in pytest and an unexpected exception in Java are errors instead
				Type    string `xml:"type,attr"`
				Message string `xml:"message,attr"`
			} `xml:"failure"`
		}
		if start.Name.Local != "testcase" || decoder.DecodeElement(&test, &start) != nil {
			continue
		}

		switch f := test.Failure; {
		case f == nil:
			passed = passed || test.Skipped == nil
		case f.Type == "testTimeoutFailure", strings.HasPrefix(f.Message, "TimeoutError"):
			timeout = test.Name
		case f.Type == "", f.Type == "testCodeFailure": // pytest names no type
			return kill(test.Name, html.UnescapeString(f.Message)) // Node escapes it twice
		case strings.Contains(f.Type, "Assertion"): // the class of a Java error
			return kill(test.Name, f.Message)
		}
	}

	switch {
	case timeout != "":
		return verdict{outcome: timedOut, text: timeout}
	case !ok:
		return crash(output)
	case !passed:
		return verdict{outcome: notJudged, text: "no test has run"}
	}
	return verdict{outcome: survived}
}

// chaosVerdict interprets the report of test/faults/chaos. It ignores the checks that examined nothing, and the
// check that fails if the run did not finish.
func chaosVerdict(report []byte, output string, ok bool) verdict {
	var run struct {
		Checks []struct {
			Name       string
			Violations []struct{ Text string }
		}
	}
	_ = json.Unmarshal(report, &run)

	for _, c := range run.Checks {
		if c.Name != "the run completed" && len(c.Violations) > 0 && c.Violations[0].Text != "saw nothing" {
			return kill("chaos ["+c.Name+"]", c.Violations[0].Text)
		}
	}

	if !ok {
		return crash(output)
	}
	return verdict{outcome: survived}
}

// simFailure matches the check that a seed of the simulator has failed, its message, and the seed.
var simFailure = regexp.MustCompile(`FAIL (\[.*?\])(.*)(?s:.*?)(-seed \d+)`)

// simVerdict interprets the output of the simulator.
func simVerdict(output string, ok bool) verdict {
	found := simFailure.FindStringSubmatch(output)
	switch {
	case ok:
		return verdict{outcome: survived}
	case found == nil:
		return verdict{outcome: notJudged, text: output}
	}

	v := kill("sim "+found[3]+" "+found[1], found[2])
	switch {
	case found[1] == "[the run completes]", strings.Contains(found[2], "SIGQUIT"):
		v.outcome = timedOut
	case found[1] == "[no process crashes]":
		v.outcome = crashed
	}
	return v
}
