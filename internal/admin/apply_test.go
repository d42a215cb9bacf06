package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestPacedPlanPausesForAsLongAsItsStepsTake(t *testing.T) {
	for paced, want := range map[bool]time.Duration{false: 7 * time.Second, true: 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			plan := Plan{Paced: paced}
			for _, took := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
				plan.steps = append(plan.steps, step{run: func(context.Context) error {
					time.Sleep(took)
					return nil
				}})
			}

			began := time.Now()
			_, err := New(Config{}).Apply(t.Context(), plan, func(_, _ int64) {})
			if got := time.Since(began); err != nil || got != want {
				t.Errorf("paced %t: got %v after %v, want success after %v", paced, err, got, want)
			}
		})
	}
}
