package maintenance

import (
	"testing"
	"time"
)

func TestRound(t *testing.T) {
	const quota = 900 // with 100 bytes in use at first, an eighth of the room is 100
	type step struct {
		second                   int
		used, revision, recorded int64
		begun, finished          int64

		compact int64
		behind  bool
	}

	for name, steps := range map[string][]step{
		"the writes since the mark stay": {
			{second: 10, used: 210, revision: 20, recorded: 20},
			{second: 20, used: 290, revision: 30, recorded: 30},
			{second: 30, used: 310, revision: 40, recorded: 40, compact: 20},
			{second: 31, used: 320, revision: 41, recorded: 41, begun: 20},
			{second: 32, used: 320, revision: 42, recorded: 42, begun: 20, finished: 20},
		},
		"a burst is refused until its compaction has finished": {
			{second: 1, used: 510, revision: 20, recorded: 20, behind: true},
			{second: 2, used: 510, revision: 20, recorded: 20, behind: true, compact: 20},
			{second: 3, used: 200, revision: 20, recorded: 20, begun: 20, behind: true},
			{second: 4, used: 100, revision: 20, recorded: 20, begun: 20, finished: 20},
		},
		"a compaction that frees only a part does not end the refusals": {
			{second: 1, used: 210, revision: 20, recorded: 20},
			{second: 2, used: 310, revision: 30, recorded: 30, compact: 20},
			{second: 3, used: 510, revision: 50, recorded: 50, begun: 20, behind: true},
			{second: 4, used: 400, revision: 50, recorded: 50, begun: 20, finished: 20, behind: true, compact: 50},
			{second: 5, used: 100, revision: 50, recorded: 50, begun: 50, finished: 50},
		},
		"each round has its own mark, and keeps it for long enough": {
			{second: 1, used: 510, revision: 20, recorded: 20, behind: true},
			{second: 2, used: 510, revision: 20, recorded: 20, behind: true, compact: 20},
			{second: 3, used: 500, revision: 21, recorded: 21, begun: 20, finished: 20},
			{second: 4, used: 610, revision: 30, recorded: 30, begun: 20, finished: 20},
			{second: 5, used: 610, revision: 31, recorded: 31, begun: 20, finished: 20, compact: 30},
			{second: 6, used: 710, revision: 40, recorded: 40, begun: 20, finished: 20, behind: true},
		},
		"a slow recorder is waited for, but not for ever": {
			{second: 1, used: 310, revision: 20, recorded: 5},
			{second: 5, used: 310, revision: 20, recorded: 19},
			{second: 6, used: 310, revision: 20, recorded: 19, compact: 20},
		},
		"pages that are freed late count as room": {
			{second: 1, used: 800, revision: 20, recorded: 20, begun: 20, finished: 20},
			{second: 2, used: 100, revision: 20, recorded: 20, begun: 20, finished: 20},
			{second: 3, used: 310, revision: 30, recorded: 30, begun: 20, finished: 20},
			{second: 4, used: 310, revision: 30, recorded: 30, begun: 20, finished: 20, compact: 30},
		},
		"nothing is refused if there is nothing to compact": {
			{second: 1, used: 100, revision: 20, recorded: 20, begun: 20, finished: 20},
			{second: 9, used: 800, revision: 20, recorded: 20, begun: 20, finished: 20},
		},
	} {
		var r round
		r.advance(storeState{used: 100, revision: 1}, quota, 1)
		for _, s := range steps {
			state := storeState{at: time.Unix(int64(s.second), 0), used: s.used, revision: s.revision, begun: s.begun, finished: s.finished}
			if got := r.advance(state, quota, s.recorded); got != s.compact || r.behind != s.behind {
				t.Errorf("%s, second %d: got the revision %d and behind %t, want %d and %t",
					name, s.second, got, r.behind, s.compact, s.behind)
			}
		}
	}
}
