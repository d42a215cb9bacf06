package console

import (
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// U+202E would reverse the rest of the sentence in which an owner or a label appears.
func TestOwnersAndLabelsCannotRearrangeAPage(t *testing.T) {
	t.Parallel()
	endpoints := clustertest.Start(t, 1).Endpoints()
	holder := require.Must(client.New(client.Config{Endpoints: endpoints, Owner: "host\u202e"}))(t)
	defer holder.Close()
	require.Must(holder.Acquire(t.Context(), "a", client.Options{Labels: map[string]string{"k\u202e": "<b>\x1b"}}))(t)

	c := newConsole(t, client.Config{Endpoints: endpoints})
	for path, want := range map[string]string{"": "host", "/lock?name=a": "labels:", "/history": "labels:"} {
		wantNoText(t, awaitPage(t, c, path, want), "\u202e", "\x1b", "<b>\\x1b")
	}
}
