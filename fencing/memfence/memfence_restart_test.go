package memfence_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/memfence"
)

func TestVerifyIsRequired(t *testing.T) {
	defer func() {
		got, _ := recover().(string)
		if !strings.Contains(got, "Check") || !strings.Contains(got, "memfence.Unverified") {
			t.Errorf("got the panic %q, want one that names Check and memfence.Unverified", got)
		}
	}()
	memfence.New(memfence.Config{})
}

func TestOvertakenHolderIsRefusedAfterARestart(t *testing.T) {
	check := func(_ context.Context, s fencing.Sequencer) error {
		if s.Token != 34 {
			return fencing.ErrNotHeld
		}
		return nil
	}

	restarted := memfence.New(memfence.Config{Verify: check})
	for _, c := range []struct {
		token fencing.Token
		want  error
	}{{33, fencing.ErrNotHeld}, {33, fencing.ErrNotHeld}, {34, nil}, {33, fencing.ErrStale}} {
		_, leave, err := restarted.Enter(t.Context(), guard, seq(c.token))
		if !errors.Is(err, c.want) {
			t.Errorf("token %v: got %v, want %v", c.token, err, c.want)
		}
		if err == nil {
			leave()
		}
	}
}
