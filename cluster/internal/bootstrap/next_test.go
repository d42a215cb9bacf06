package bootstrap

import (
	"errors"
	"slices"
	"testing"
)

// A running cluster readmits a member with an empty directory as soon as a majority
// reports a new member at its address, and not earlier.
func TestNextOfAnExpectedMember(t *testing.T) {
	const voters = `{"name":"a","peerURLs":["http://a"]},{"name":"b","peerURLs":["http://b"]}`
	runs := runningAt("c1", []byte(`[`+voters+`,{"name":"c","peerURLs":["http://c"]}]`))
	expects := runningAt("c1", []byte(`[`+voters+`,{"peerURLs":["http://c2","http://c"],"isLearner":true}]`))
	if expects.Voters != 2 || !slices.Equal(expects.New, []string{"http://c,http://c2"}) {
		t.Fatalf("read %+v, want 2 voters, and a new member", expects)
	}

	silent := Heard{Err: errors.New("no answer")}
	fresh := Answer{Member: "http://c,http://c2", IncarnationID: "c0"}
	decided, restored, ran := fresh, fresh, fresh
	decided.Decision = &Decision{IncarnationIDs: map[string]string{fresh.Member: "c0"}}
	restored.Snapshot = "s"
	ran.Ran = true

	for _, test := range []struct {
		name string
		self Answer
		a, b Heard
		want Step
	}{
		{"nobody expects it", fresh, runs, runs, Refuse},
		{"both do", fresh, expects, expects, Join},
		{"one is behind", fresh, runs, expects, Wait},
		{"one is silent", fresh, expects, silent, Wait},
		{"its data is gone", ran, expects, expects, Refuse},
		{"it holds a snapshot", restored, expects, expects, Refuse},
		{"it began another cluster", decided, expects, expects, Refuse},
	} {
		heard := map[string]Heard{"http://a": test.a, "http://b": test.b}
		if got := Next(test.self, heard, func(Decision) string { return "c2" }); got.Step != test.want {
			t.Errorf("%s: got %+v, want step %d", test.name, got, test.want)
		}
	}
}
