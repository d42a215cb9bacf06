package locks

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/cmd/internal/cli/app"
	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/require"
)

// The first holder hangs, and the second has limits that it does not reach.
func TestInspectShowsLimitsAndWhyAHolderGaveUp(t *testing.T) {
	t.Parallel()
	c := clitest.NewClient(t, clustertest.Start(t, 1).Endpoints())
	for _, name := range []string{"lock", "semaphore"} {
		for _, opts := range []client.Options{{MaxSilence: time.Second}, {MaxSilence: time.Hour, MaxDuration: 2 * time.Hour}} {
			var err error
			if name == "lock" {
				_, err = c.Acquire(t.Context(), name, opts)
			} else {
				_, err = c.Semaphore(name, 1).Acquire(t.Context(), opts)
			}
			require.NoError(t, err)
		}

		result, err := inspectLock(t.Context(), &app.Client{Client: c, Core: core.Of(c)}, "", name)
		require.NoError(t, err)
		var shown strings.Builder
		result.Table(&shown)
		require.NoError(t, json.NewEncoder(&shown).Encode(result))
		for _, want := range []string{
			`: "the holder gave it up after 1s without progress"`,
			"[gives up after 1h0m0s without progress, or after 2h0m0s in all]",
			`"reason":"the holder gave it up after 1s without progress"`,
			`"max_silence_ms":3600000,"max_duration_ms":7200000`,
		} {
			if !strings.Contains(shown.String(), want) {
				t.Errorf("%s: got %s, want it to contain %s", name, &shown, want)
			}
		}
	}
}
