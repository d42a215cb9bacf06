//go:build long

package bootstrap

import "testing"

func TestNoSecondHistory(t *testing.T) {
	states, bad := newModel(Next).explore()
	t.Logf("%d states", states)
	if bad != nil {
		t.Errorf("two histories: %+v", *bad)
	}
	if states < 100_000 {
		t.Errorf("only %d states: the model does not move", states)
	}
}
