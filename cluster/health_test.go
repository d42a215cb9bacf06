package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// startMonitored starts a cluster whose members serve health and metrics.
func startMonitored(t *testing.T, members int, edit func(*cluster.Config)) *clustertest.Cluster {
	t.Helper()
	return clustertest.StartConfig(t, clustertest.Config{Members: members, Edit: func(_ int, cfg *cluster.Config) {
		cfg.ListenMetrics = "127.0.0.1:0"
		if edit != nil {
			edit(cfg)
		}
	}})
}

// getMonitor sends a request to a member's monitor.
func getMonitor(t *testing.T, m *cluster.Member, path string) (code int, text string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+m.MetricsAddr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Close = true

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatalf("get %s: %v", path, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}

func wantMonitor(t *testing.T, m *cluster.Member, path string, code int, part string) {
	t.Helper()
	if got, text := getMonitor(t, m, path); got != code || !strings.Contains(text, part) {
		t.Errorf("%s: got %d %q, want %d and %q", path, got, text, code, part)
	}
}

// scrape returns a member's metrics. It tries again after a 503, with which a busy member ends a scrape that has taken
// too long. Any other failure stops the test.
func scrape(t *testing.T, m *cluster.Member) (text string) {
	t.Helper()
	var code int
	require.Eventually(t, 2*time.Minute, 200*time.Millisecond, "/metrics is available", func() bool {
		code, text = getMonitor(t, m, "/metrics")
		return code != http.StatusServiceUnavailable
	})

	if code != http.StatusOK {
		t.Fatalf("/metrics: got %d %q, want 200", code, text)
	}
	return text
}

// metric reads one value from /metrics.
func metric(t *testing.T, m *cluster.Member, name string) float64 {
	t.Helper()
	text := scrape(t, m)
	found := regexp.MustCompile("(?m)^" + regexp.QuoteMeta(name) + " (.*)$").FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("/metrics has no %s", name)
	}

	v, err := strconv.ParseFloat(found[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// awaitMetric waits until a metric has the wanted value. On a busy machine, /metrics may
// lack the statistics at first.
func awaitMetric(t *testing.T, m *cluster.Member, name string, want float64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute) // a member pauses for twenty times as long as its last count took
	defer cancel()
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()

	for {
		text := scrape(t, m)
		if strings.Contains(text, fmt.Sprintf("\n%s %v\n", name, want)) {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatalf("%s: got %v, want %v", name, metric(t, m, name), want)
		}
	}
}

func TestReadyz(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 3, nil)
	for _, m := range c.Members {
		wantMonitor(t, m, "/livez", http.StatusOK, "alive")
		wantMonitor(t, m, "/readyz", http.StatusOK, "ready")
	}

	c.Kill(1)
	c.Kill(2)
	wantMonitor(t, c.Members[0], "/livez", http.StatusOK, "alive") // the member works, and a restart would not help
	wantMonitor(t, c.Members[0], "/readyz", http.StatusServiceUnavailable, "no majority")
}

func TestAlarmsAreLogged(t *testing.T) {
	t.Parallel()
	entries := make(chan string, 10)
	core, _ := observer.New(zap.WarnLevel)
	c := startMonitored(t, 1, func(cfg *cluster.Config) {
		cfg.Logger = zap.New(zapcore.RegisterHooks(core, func(e zapcore.Entry) error {
			if strings.Contains(e.Message, "alarm NOSPACE") {
				entries <- e.Message
			}
			return nil
		}))
	})

	for i, want := range []string{"store is full", "cleared", "store is full"} {
		c.SetFull(t, i%2 == 0)
		select {
		case got := <-entries:
			if !strings.Contains(got, want) {
				t.Fatalf("got %q, want %q in it", got, want)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("%q was not logged", want)
		}
	}
}

// A member that is stopping reports that while its clients move to other members. Here,
// one request takes longer than the member waits.
func TestReadyzDraining(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	m := c.Members[0]
	c.Client(t).Watch(t.Context(), "x") // a stream, which is ended first
	leave, err := m.Occupy(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_ = m.Close()
	}()
	if !saysBeforeEnd(m, "being stopped", closed) {
		t.Error("/readyz never said that the member is being stopped")
	}

	leave()
	<-closed
}

// saysBeforeEnd polls /readyz, and reports whether an answer contains the given text
// before the member has ended.
func saysBeforeEnd(m *cluster.Member, what string, ended <-chan struct{}) bool {
	// Use a separate client: others close the idle connections of the default one.
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for {
		if resp, err := web.Get("http://" + m.MetricsAddr() + "/readyz"); err == nil {
			text, _ := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			if strings.Contains(string(text), what) {
				return true
			}
		}
		select {
		case <-ended:
			return false
		default:
		}
	}
}

// The metrics port serves nothing but health checks and metrics.
func TestMonitorExposure(t *testing.T) {
	t.Parallel()
	c := startMonitored(t, 1, nil)
	paths := []string{"/", "/debug/pprof/", "/debug/vars", "/debug/requests", "/health", "/version", "/v3/kv/range", "/livez/x"}
	for _, path := range paths {
		wantMonitor(t, c.Members[0], path, http.StatusNotFound, "")
	}

	resp, err := http.Post("http://"+c.Members[0].MetricsAddr()+"/livez", "text/plain", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	http.DefaultClient.CloseIdleConnections()
	if resp.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("post: got %d, want %d", resp.StatusCode, http.StatusMethodNotAllowed)
	}
}

func TestMonitorPortInUse(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	cfg := singleConfig(t)
	cfg.ListenMetrics = l.Addr().String()
	err = mustFailStart(t, t.Context(), cfg)
	if !errors.Is(err, syscall.EADDRINUSE) ||
		!strings.Contains(err.Error(), "health and metrics") || !strings.Contains(err.Error(), "another port") {
		t.Errorf("got %v, want that the port is in use, and what to do", err)
	}

	cfg.MetricsOptional = true // the port was not set explicitly
	m := startMember(t, cfg)
	if got := m.MetricsAddr(); got != "" {
		t.Errorf("listens on %q, want nowhere", got)
	}
}
