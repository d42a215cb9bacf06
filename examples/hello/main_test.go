package main

import (
	"context"
	"testing"
	"time"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/examples/internal/proctest"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestMain(m *testing.M) {
	proctest.Main(m, func(context.Context, client.Config) error {
		main()
		return nil
	})
}

func TestEveryRunAddsTen(t *testing.T) {
	endpoints := clustertest.Start(t, 1).Endpoints()
	for _, want := range []string{"The balance is 10", "The balance is 20"} {
		p := proctest.Start(t, endpoints)
		require.Eventually(t, time.Minute, 10*time.Millisecond, "it prints a line", func() bool { return len(p.Lines()) > 0 })
		if got := p.Lines()[0]; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
