package recorder_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/test/require"
)

func TestNewestFileIsTakenAway(t *testing.T) {
	for name, takeAway := range map[string]func(path string) error{
		"removed":   os.Remove,
		"truncated": func(path string) error { return os.Truncate(path, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			members := start(t, 1, nil)
			c := connect(t, client.Config{}, members.Endpoints()...)
			hold(t, c, "a", "ann")
			await(t, c, client.HistoryQuery{}, "granted a ann")
			files := must(filepath.Glob(filepath.Join(members.Config(0).DataDir, "history", "*")))(t)
			require.NoError(t, takeAway(files[0]))
			hold(t, c, "b", "bob")
			await(t, c, client.HistoryQuery{}, "held a ann", "granted b bob", "no record before")
		})
	}
}
