//go:build long

package gateway_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A reader that does not read holds up nobody, and misses nothing.
func TestReaderThatFallsBehind(t *testing.T) {
	cluster := startMember(t)
	a := startGateway(t, cluster.Endpoints()...)
	fast, quiet := a.events("load/"), a.events("quiet")
	var stuck []stream
	for range 20 {
		stuck = append(stuck, a.events(""))
	}

	const rounds, locks = 50, 100 // of 1 kB each
	claim := keys.ClaimValue{Claimant: keys.Claimant{Owner: strings.Repeat("x", 1000)}}.Encode()
	etcd := cluster.Client(t)
	for round := range rounds {
		putAll(t, etcd, locks, func(i int) (string, string) { return fmt.Sprintf("fencelock/lock/load/%d/%d/@/1", round, i), claim })
	}

	a.take("quiet", "")
	quiet.awaitLine(`"lock":"quiet"`)
	for _, s := range []stream{fast, stuck[0]} {
		if got := strings.Count(s.awaitLine(fmt.Sprintf(`"load/%d/%d"`, rounds-1, locks-1)), `"lock":"load/`); got != rounds*locks-1 {
			t.Errorf("got %d events before the last, want %d", got, rounds*locks-1)
		}
	}
}
