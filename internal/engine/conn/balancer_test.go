package conn

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/balancer/base"
	"google.golang.org/grpc/balancer/endpointsharding"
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
