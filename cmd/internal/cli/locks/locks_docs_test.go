package locks

import (
	"reflect"
	"testing"

	"github.com/fencelock/fencelock/client/history"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/cmd/internal/diagnose"
)

func TestFieldsAreDocumented(t *testing.T) {
	type findings struct {
		Fence, Findings, Deadlock any
		WhyStuck                  any `json:"why_stuck"`
		LastRun                   any `json:"last_run"`
		LastBreak                 any `json:"last_break"`
		Semaphore                 any
		HeldBelow                 any `json:"held_below"`
	}
	clitest.WantDocumented(t, map[string][]any{
		"A claim":     {diagnose.Claim{}},
		"A run":       {diagnose.Run{}},
		"locks":       {listedLock{}},
		"jobs":        {listedJob{}},
		"jobs forget": {forgottenJob{}},
		"history":     {history.Event{}},
		"semaphore":   {struct{ Limit any }{}},
		"break":       {broken{}},
		"check":       {checked{}},
		"kv":          {record{}, written{}, removed{}, imported{}},
		"lock":        {announced{}, announcedLock{}},
		"inspect":     {diagnose.Fence{}, diagnose.Break{}, findings{}},
	})

	if n := reflect.TypeFor[diagnose.Report]().NumField(); n != 7 {
		t.Errorf("inspect has %d fields, want those of locks, embedded, and six more", n)
	}
}
