package memfence_test

import (
	"testing"

	"github.com/fencelock/fencelock/fencing/memfence"
	"github.com/fencelock/fencelock/internal/test/progresstest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestFinishedWorkIsProgress(t *testing.T) {
	const token = 7_000_001
	fence := memfence.New(memfence.Config{Verify: memfence.Unverified, Settle: -1})
	h := progresstest.Watch(t, seq(token))
	ctx := h.Nest(t.Context())

	_, leave, err := fence.Enter(ctx, guard, seq(token))
	require.NoError(t, err)
	h.Silent("work that has begun", nil)
	leave()
	h.Advanced("work that has ended", nil)

	held, leave, err := fence.Enter(ctx, guard, seq(token))
	require.NoError(t, err)
	memfence.MarkUncertain(held)
	leave()
	h.Silent("work with an unknown outcome", nil)
}
