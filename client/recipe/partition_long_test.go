//go:build long && (!race || release)

package recipe_test

import (
	"testing"
	"time"
)

// The member and 16 workers share this process. Under the race detector and beside other tests, it can need over half a
// minute for the 240 partitions that the first worker may hand over at once.
func TestPartitionsFollowTheWorkers(t *testing.T) {
	join, exit, death, moved := rebalance(t, startMember(t), 5*time.Second)
	t.Logf("balanced %v after a join, %v after an exit, %v after a death; at most %d moved", join, exit, death, moved)
	if moved > 128 { // 16 have to, and about 26 do; the victim may lose its session on a busy machine
		t.Errorf("%d of 256 partitions moved", moved)
	}
}
