//go:build long

package binary

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/engine/core"
	"github.com/fencelock/fencelock/internal/test/locktest"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/program"
)

// A busy user's lock costs the members little more than one in an open cluster, which takes about 600 allocations.
// Unlike time, allocations hardly depend on what else the machine does.
func TestAllocationsOfABusyUser(t *testing.T) {
	const callers, rounds, limit = 1024, 8, 1300

	ca := newCertificates(t, "root")("ca.pem")
	members := program.NewCluster(t, "--tls-dir", filepath.Dir(ca), "--client-cert-auth=false")
	var metrics [3]string
	var processes [3]*program.Process
	for i := range processes {
		metrics[i] = clustertest.FreeAddress(t)
		processes[i] = program.Start(t, append(members.Args[i], "--listen-metrics", metrics[i])...)
	}
	for _, p := range processes {
		p.AwaitLine(t, "ready ")
	}

	for _, command := range []string{"user add root", "grant clerk --prefix orders/", "enable"} {
		cmd := program.Command(t, strings.Fields("auth "+command)...)
		cmd.Args = append(cmd.Args, "--endpoints", members.EndpointList(), "--tls-dir", filepath.Dir(ca))
		cmd.Stdin = strings.NewReader("a long secret\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("auth %s: %v: %s", command, err, out)
		}
	}

	clerk := locktest.NewClient(t, client.Config{
		Endpoints:      members.Endpoints[:],
		TLSFiles:       client.TLSFiles{CACert: ca},
		Username:       "clerk",
		Password:       "a long secret",
		TTL:            time.Minute,
		RequestTimeout: program.Timeout,
	})
	core.Of(clerk).Conn.SetHedging(false)

	before := countAllocations(t, metrics[:])
	var all errgroup.Group
	for caller := range callers {
		all.Go(func() error {
			for range rounds {
				l, err := clerk.Lock(t.Context(), fmt.Sprint("orders/", caller))
				if err != nil {
					return err
				}
				if err := l.Unlock(t.Context()); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, all.Wait())

	got := (countAllocations(t, metrics[:]) - before) / (callers * rounds)
	t.Logf("%.0f allocations for a lock and its release", got)
	if got >= limit {
		t.Errorf("got %.0f allocations for a lock and its release, want fewer than %d", got, limit)
	}
}

// countAllocations returns how many objects the members with these metrics addresses have allocated since their start.
func countAllocations(t *testing.T, addresses []string) (total float64) {
	t.Helper()
	for _, address := range addresses {
		status, text := program.Request(t, http.DefaultClient, http.MethodGet, "http://"+address+"/metrics")
		_, value, _ := strings.Cut(text, "\ngo_memstats_mallocs_total ")

		var count float64
		if _, err := fmt.Sscan(value, &count); err != nil {
			t.Fatalf("read the allocations from a response with the status %d: %v", status, err)
		}
		total += count
	}
	return total
}
