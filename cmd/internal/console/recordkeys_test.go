package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

func TestMoreKeys(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, 1)
	etcd := cluster.Client(t)
	for i := range 15 {
		putRecord(t, etcd, "a", fmt.Sprintf("key-%02d", i), "secret")
	}
	putRecord(t, etcd, "a", keys.RunKey, "secret")
	c := newConsole(t, client.Config{Endpoints: cluster.Endpoints()})

	awaitPage(t, c, "/lock?name=a", `href="/console/lock?name=a&amp;keys=1#records"`)
	page := awaitPage(t, c, "/lock?name=a&keys=1", `href="/console/lock?name=a&amp;record=key-14#records"`)
	wantNoText(t, page, "secret", keys.RunKey, "are not listed")
	if got := strings.Count(page, "<code>key-"); got != 15 {
		t.Errorf("got %d keys, want each of the 15 once: %s", got, page)
	}
}
