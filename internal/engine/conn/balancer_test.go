package conn

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/balancer/endpointsharding"

	"github.com/fencelock/fencelock/internal/test/require"
)

// The reason for an outage is forgotten when a member is connected, so the next outage is reported too.
func TestEveryOutageIsReportedOnce(t *testing.T) {
	reports := 0
	c := &Conn{config: Config{OnUnreachable: func(error) { reports++ }}}
	down := failedPicker{base.NewErrPicker(errors.New("Error while dialing: connection refused"))}
	up := picker{ready: []endpointsharding.ChildState{{State: balancer.State{Picker: base.NewErrPicker(nil)}}}}

	for outages := 1; outages <= 3; outages++ {
		for _, p := range []balancer.Picker{down, down, up} {
			_, _ = p.Pick(balancer.PickInfo{Ctx: c.attempt(t.Context(), 0, 0)})
		}

		if reports != outages {
			t.Errorf("got %d reports of %d outages, want one of each", reports, outages)
		}
		if err := c.Unavailable(); strings.Contains(err.Error(), "refused") {
			t.Errorf("after outage %d: got %q, want no mention of it", outages, err)
		}
	}
}

// Only our balancer reports an outage, so the report shows that the option has not replaced it.
func TestServiceConfigLeavesTheBalancer(t *testing.T) {
	ctx, reported := context.WithCancel(within(t.Context(), t, require.Timeout))
	defer reported()
	c := require.Must(Dial(Config{
		Endpoints:     []string{"127.0.0.1:1"},
		Timeout:       require.Timeout,
		DialOptions:   []grpc.DialOption{grpc.WithDefaultServiceConfig(`{"methodConfig":[]}`)},
		OnUnreachable: func(error) { reported() },
	}))(t)
	defer c.Close()

	if _, err := c.Read(ctx, "read", Txn{}); !errors.Is(ctx.Err(), context.Canceled) {
		t.Errorf("got %v without a report of the outage, want one", err)
	}
}
