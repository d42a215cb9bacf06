package sqlfence

import (
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/internal/memory"
)

// A holder shows its latest commit, whatever it has heard since.
func TestReceiptsOnlyAdvance(t *testing.T) {
	r := receipts{recent: memory.Recent[fencing.Sequencer, []receipt]{Size: 3}}
	own := []fencing.Sequencer{{Lock: "a", Token: 1}}
	r.addCommitted(own, []string{"db:1"})
	r.addCommitted(own, []string{"db:3"})
	r.add(own, []string{"db:4"})
	r.addCommitted(own, []string{"db:2"})

	if got, want := r.of(own[0]), "committed-db:3"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !r.repeats(own[0], "db:4") {
		t.Error("got a new pass for the number 4, want a repetition")
	}
}

func TestReceiptsOfABusyHolderAreKept(t *testing.T) {
	r := receipts{recent: memory.Recent[fencing.Sequencer, []receipt]{Size: 3}}
	own := []fencing.Sequencer{{Lock: "a", Token: 1}}
	r.addCommitted(own, []string{"db:1"})

	for other := range fencing.Token(20) {
		r.add([]fencing.Sequencer{{Lock: "b", Token: other + 1}}, []string{"db:1"})
		r.add(own, []string{"db:2"})
	}
	if got, want := r.of(own[0]), "committed-db:1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
