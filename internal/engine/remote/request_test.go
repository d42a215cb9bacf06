package remote

import (
	"testing"

	"github.com/fencelock/fencelock/internal/engine/queue"
	"github.com/fencelock/fencelock/internal/test/texts"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A request whose key exists counts as a retry, so callers that shared a key would share the lock.
func TestHoldsDoNotShareAKey(t *testing.T) {
	claims := texts.Distinct[[3]string]{}
	words := texts.All(2, "a", "A", " ", "/", `" "`)
	for _, mode := range []keys.Mode{keys.Exclusive, keys.Shared} {
		for _, user := range append([]string{""}, words...) {
			for _, name := range words {
				claims.Add(t, [3]string{string(mode), user, name}, holdKey(queue.Queue{Mode: mode}, user, name))
			}
		}
	}
}
