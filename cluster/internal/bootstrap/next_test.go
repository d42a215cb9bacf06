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

// A member with an exposure founds no cluster, however far the others have come.
func TestNextOfAnExposedMember(t *testing.T) {
	member := func(name, exposure string, d *Decision) *Answer {
		return &Answer{Member: name, Name: name, IncarnationID: name, Peers: []string{"a", "b"}, Exposure: exposure, Decision: d}
	}
	decision := &Decision{IncarnationIDs: map[string]string{"a": "a", "b": "b"}}

	for _, test := range []struct {
		name string
		self *Answer
		peer Heard
		want error // nil if the member waits
	}{
		{"its peer is silent", member("a", "open", nil), Heard{Err: errors.New("no answer")}, nil},
		{"its peer is new", member("a", "open", nil), Heard{Answer: member("b", "", nil)}, ErrInsecure},
		{"only its peer is exposed", member("a", "", nil), Heard{Answer: member("b", "open", nil)}, ErrInsecure},
		{"its peer has decided", member("a", "open", nil), Heard{Answer: member("b", "", decision)}, ErrInsecure},
		{"both have decided", member("a", "open", decision), Heard{Answer: member("b", "", decision)}, ErrInsecure},
		{"the cluster is older", member("a", "open", nil), Heard{Cluster: "old"}, ErrReplace},
	} {
		got := Next(*test.self, map[string]Heard{"b": test.peer}, func(Decision) string { return "new" })
		if !errors.Is(got.Err, test.want) || (test.want == nil && got.Step != Wait) {
			t.Errorf("%s: got %+v, want the error %v", test.name, got, test.want)
		}
	}
}
