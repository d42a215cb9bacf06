// Package texts enumerates strings, for tests of a property that must hold whatever the text. A mistake in escaping or
// matching shows in a short string of awkward pieces, so trying all of those finds it in every run.
package texts

import "testing"

// All returns every concatenation of one to n pieces. Each string occurs once, and those of fewer pieces come first.
func All(n int, pieces ...string) []string {
	all := []string{""}
	seen := map[string]bool{"": true}
	for range n {
		for _, start := range all {
			for _, piece := range pieces {
				if text := start + piece; !seen[text] {
					seen[text] = true
					all = append(all, text)
				}
			}
		}
	}
	return all[1:]
}

// Bytes returns the 256 strings of one byte.
func Bytes() []string {
	all := make([]string, 256)
	for i := range all {
		all[i] = string([]byte{byte(i)})
	}
	return all
}

// Alike returns different valid lock names that a loose comparison would confuse: one that ignores case, accents,
// spaces or escaping, that accepts a part for the whole, or that takes a name for a pattern.
func Alike() []string {
	return append(All(2, "a", "A", " ", "*", "%", "_"), "a/a", "a,a", "a a", "a+a", "a.", "%61", "\u00e1", "a\u0301")
}

// Distinct checks that a function never has the same result for different inputs.
type Distinct[Input comparable] map[string]Input

// Add records the result for an input, and stops the test if another input has had the same one.
func (d Distinct[Input]) Add(t testing.TB, input Input, result string) {
	if other, ok := d[result]; ok && other != input {
		t.Helper()
		t.Fatalf("got %q for both %#v and %#v, want different results", result, other, input)
	}
	d[result] = input
}
