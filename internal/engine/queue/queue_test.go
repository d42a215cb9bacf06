package queue

import (
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// Predecessor returns the claim to wait for, given the claims ahead, the latest first.
func TestPredecessor(t *testing.T) {
	before := func(modes string) (found []*mvccpb.KeyValue) {
		for i, mode := range modes {
			value := ""
			if mode == 's' {
				value = `{"mode":"shared"}`
			}
			found = append(found, &mvccpb.KeyValue{CreateRevision: int64(9 - i), Value: []byte(value)})
		}
		return found
	}

	for _, c := range []struct {
		queue  Queue
		before string
		want   fencing.Token // 0: none
	}{
		{Queue{Mode: keys.Exclusive}, "", 0},
		{Queue{Mode: keys.Exclusive}, "s", 9},
		{Queue{Mode: keys.Shared}, "ss", 0},
		{Queue{Mode: keys.Shared}, "ssxx", 7}, // not the shared ones behind it
		{Queue{Mode: keys.Permit, Permits: 3}, "xx", 0},
		{Queue{Mode: keys.Permit, Permits: 3}, "xxx", 7},
	} {
		got := c.queue.Predecessor(before(c.before))
		if (got == nil) != (c.want == 0) || (got != nil && got.Token != c.want) {
			t.Errorf("mode %v behind %s: waits for %+v, want %v", c.queue.Mode, c.before, got, c.want)
		}
	}
}
