//go:build release

package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/redis/go-redis/v9"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/servers"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// program is the command that TestMain builds.
var program string

func TestMain(m *testing.M) {
	dir := must(os.MkdirTemp("", "fencelock-bench-test-"))
	defer os.RemoveAll(dir)
	program = filepath.Join(dir, "bench")
	out, err := exec.Command("go", "build", "-ldflags=-s", "-o", program).CombinedOutput()
	check(err, string(out))
	m.Run()
}

// wantOutput runs the command, and checks its exit code and that its output matches want. It returns the output.
func wantOutput(t *testing.T, code int, want string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, program, args...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(want).Match(out) {
		t.Errorf("%q: got %v and\n%s\nwant exit code %d and %q", args, err, out, code, want)
	}
	return string(out)
}

// needPeers skips a test unless Redis and ZooKeeper are installed.
func needPeers(t *testing.T) {
	_, noRedis := exec.LookPath("redis-server")
	_, noZooKeeper := os.Stat(zooKeeperJar)
	if err := errors.Join(noRedis, noZooKeeper); err != nil {
		skip.Test(t, "run test/setup.sh --release: %v", err)
	}
}

// wantChart draws the charts of a report, and checks that the named file contains want.
func wantChart(t *testing.T, report, file, want string) {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.Command(program, "chart", "-dir", dir)
	cmd.Stdin = strings.NewReader(report)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("chart: %v: %s", err, out)
	}

	if text := require.File(t, dir, file); !strings.Contains(text, want) || strings.Contains(text, "not measured") {
		t.Errorf("got the chart %q, want one with %q and all services", text, want)
	}
}

func TestMistakes(t *testing.T) {
	wantOutput(t, 2, "COMMAND")
	wantOutput(t, 1, "no table", "chart")
	wantOutput(t, 2, "not defined: -faults", "fences", "-faults", "network")
	wantOutput(t, 1, "none of these:(?s:.*)idle holders", "speed", "-run", "Chubby")
	wantOutput(t, 1, "none of these:(?s:.*)redsync", "lost", "-run", "Chubby")
	wantOutput(t, 1, "only pause", "lost", "-redis", "127.0.0.1:1", "-faults", "servers")
	wantOutput(t, 1, `^bench: -redis needs \S+ or \S+\n$`, "lost", "-redis", "redis://:secret@127.0.0.1:1/x")
	wantOutput(t, 1, "connection refused", "lost", "-etcd", "http://127.0.0.1:1")
	wantOutput(t, 1, "add -remote", "lost", "-etcd", "0.0.0.0:1") // not loopback, but still this machine
	wantOutput(t, 1, "connection refused", "lost", "-etcd", "0.0.0.0:1", "-remote")
	wantOutput(t, 1, "add -remote", "lost", "-postgres", "postgres://localhost:1/x?host=0.0.0.0")
	wantOutput(t, 1, "add -remote", "lost", "-postgres", "host=localhost,0.0.0.0 port=1")
	wantOutput(t, 1, "connection refused", "lost", "-postgres", "host=127.0.0.1 port=1")
}

func TestMissingServerIsFoundFirst(t *testing.T) {
	dir := t.TempDir() // with only the go command, which builds fencelock
	check(os.Symlink(must(exec.LookPath("go")), filepath.Join(dir, "go")))
	t.Setenv("PATH", dir)
	wantOutput(t, 1, `^This takes about 6h.*\nbench: apt-get install redis-server`, "lost", "-for", "1h", "-run", "filefence|redsync$")
}

func TestLost(t *testing.T) {
	needPeers(t)
	wantOutput(t, 0, `store \| 0 of \d+: 0 % \| 0 of .* \| 0 of `, "lost", "-for", "15s", "-run", "key-value store")
	wantOutput(t, 0, `filefence \| 0 of \d+: 0 %`, "lost", "-for", "15s", "-run", "filefence", "-faults", "pause")
	wantOutput(t, 0, `Mutex \| [1-9]\d* of \d+`, "lost", "-for", "15s", "-run", "Mutex$", "-faults", "pause")
	wantOutput(t, 0, `Operations failed during [1-9]`, "lost", "-for", "30s", "-run", "in its session", "-faults", "network")
	wantOutput(t, 0, `failover \| [1-9]\d* of \d+`, "lost", "-for", "30s", "-run", "manual failover", "-faults", "servers")
}

func TestOwnRedis(t *testing.T) {
	server := servers.StartRedis(t)
	picture := filepath.Join(t.TempDir(), "lost.svg")
	wantOutput(t, 0, `redsync \| [1-9]\d* of \d+`, "lost", "-for", "15s", "-redis", "redis://"+server.Addr())
	wantOutput(t, 0, "does not show that the lock is safe(?s:.*)No picture", "lost", "-for", "2s", "-redis", server.Addr(), "-svg", picture)

	c := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer c.Close()
	if left, err := c.Keys(t.Context(), "*").Result(); len(left) > 0 || err != nil {
		t.Errorf("got the keys %q, %v, want none left in Redis", left, err)
	}
}

func TestOwnZooKeeper(t *testing.T) {
	needPeers(t)
	var d deployment
	defer d.stop()
	startZooKeeper(t.Context(), &d)

	c := dialZooKeeper(target{endpoints: d.endpoints, ttl: defaultTTL})
	defer c.Close()
	must(c.Create("/fencelock-bench-another", nil, 0, zk.WorldACL(zk.PermAll)))
	before, _, _ := c.Children("/")

	wantOutput(t, 0, `recipe \| \d+ of \d+`, "lost", "-for", "2s", "-zookeeper", d.endpoints[0])
	_, _ = c.Sync("/")
	if after, _, err := c.Children("/"); len(after) != len(before) {
		t.Errorf("got the nodes %q, %v, want %q", after, err, before)
	}

	check(d.servers[0].Pause())
	removeNodes(d.endpoints[:1], "fencelock-bench-another") // must return although the server hangs
}

// small returns the arguments that run the given rows of the speed command at their smallest size.
func small(rows string, more ...string) []string {
	return append([]string{"speed", "-run", rows, "-divide", "200", "-ttl", "3s", "-rounds", "1", "-turn", "400ms"}, more...)
}

// rateLine matches a service's line in a table of rates, with processor time in both servers and clients, and no failures.
func rateLine(row, service string) string {
	return row + ` \| ` + service + ` \| [1-9][\d,]*/s \| [^|]* (\| [1-9][\d,]* µs ){3}\| [1-9][\d,]* \| [^|]+ \| 0 \| 0 \| \d+ % \|\n`
}

func TestSpeed(t *testing.T) {
	needPeers(t)
	lines := []string{securedNote}
	for _, row := range []string{"write, unlock", "the same with Update"} {
		for _, service := range []string{"fencelock", "etcd Mutex", "tuned Mutex", "ZooKeeper", "Redis"} {
			lines = append(lines, rateLine(row, service))
		}
	}
	report := wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small("write, unlock|with Update")...)
	wantChart(t, report, "performance.svg", "the same with Update")

	if got, want := ratios([]float64{2, 9, 40}, []float64{4, 3, 2}), "3.00 (0.50 to 20)"; got != want {
		t.Errorf("got the ratios %q, want %q", got, want)
	}
}

func TestFences(t *testing.T) {
	wantOutput(t, 0, `(\| [^|]+ \| \d+ µs \| \d+ µs \| [^|]+ \|\n){16}`, "fences", "-rounds", "1", "-turn", "50ms")
}

// TestFleet checks that each kind of row is printed, and nothing about its figures.
func TestFleet(t *testing.T) {
	lines := []string{
		rateLine("1,024 clients", "tuned Mutex"),
		rateLine("64 clients with passwords", "fencelock"),
		rateLine("64 clients with passwords", "etcd Mutex"),
		rateLine("64 clients with passwords", "tuned Mutex"),
		rateLine("queue of 1,024", "semaphore with a limit of 4"),
		`1,000 hosts \| fencelock \| [\d.]+ .* \| 5 \| 1 \| 0 \|`,
		`1,000 hosts \| etcd Mutex \| [\d.]+ .* \| 5 \| 1 \| 0 \|`,
		`pool beside a semaphore \| after a burst \| [\d.]+/s \| [\d.]+/s \| [\d.]+ `,
		`other follower hangs \| fencelock \| \d+ % \| [\d.]+ s `,
		`planned restart \| fencelock \| [\d.]+ `,
		`idle holders \| [\d.]+ % \| [\d.]+ % \| \d+ MiB`,
		`holders \| 3s \| [\d.]+ s \| [\d.]+ s \| \d of 5 `,
		`idle clients with passwords \| [\d.]+ % \| [\d.]+ % \| [\d.]+ ms \| [\d.]+ ms \| \d+ `,
	}

	const rows = "^1,024 clients|^64 clients with|of 1,024|once|pool|other follower|restart|holders|2,000 idle"
	report := wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small(rows)...)
	wantChart(t, report, "fleet.svg", "64 clients with passwords")
}

func TestListing(t *testing.T) {
	wantOutput(t, 0, `100,000 records \| median (\| [\d.]+ ms ){2}\| [^|]+ \| [\d.]+ s \| \d+ MiB `, small("listing")...)
}

// TestSafeguards checks that the overlay slows the members down, and that a switch reaches the clients.
func TestSafeguards(t *testing.T) {
	const slowRate = `(\d\d?|[12]\d\d)`
	lines := []string{
		`fencelock \| ` + slowRate + ` \| 0 \| 0 \| 0 \|`,
		`without the limit on writes \| ` + slowRate + ` \| [\d,]+ \| [\d,]+ \| [1-9][\d,]* \|`,
	}
	wantOutput(t, 0, strings.Join(lines, "(?s:.*)"),
		"speed", "-run", "slow apply, 4,096", "-services", "fencelock|limit on writes", "-divide", "2", "-rounds", "1")
}

// driverLine is rateLine for a client in another language, whose result has a unit.
func driverLine(row, service, unit string) string {
	return row + ` \| ` + service + ` \| [\d,.]+` + unit + ` \| [^|]* (\| [1-9][\d,]* µs ){3}(\| not counted ){2}\| 0 \| 0 \|`
}

func TestLanguages(t *testing.T) {
	var lines []string
	for _, language := range []string{"Python", "JavaScript", "Java"} {
		lines = append(lines, driverLine("languages, 64 locks in one client", language, "/s"))
	}
	wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small("languages", "-ttl", "15s")...)
}

func TestCostOfSecurity(t *testing.T) {
	var lines []string
	for _, row := range []string{
		"64 callers | passwords", "64 callers | certificates", "64 callers | JWTs", "1,024 callers | passwords",
		"NewSession | passwords", "read and write | passwords", "partitions | passwords",
		"Python | passwords", "JavaScript | passwords", "Java | passwords",
	} {
		const figures = ` \| [\d,]+/s \| [\d.]+ \([\d.]+ to [\d.]+\) \| [1-9][\d,]* (\| [\d,]+ µs ){2}\| 0 \|`
		lines = append(lines, regexp.QuoteMeta(row)+figures)
	}
	wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small("^security", "-ttl", "15s")...)
}

func TestOpenServersDoNotPassAsSecured(t *testing.T) {
	open := deployment{endpoints: []string{servers.StartRedis(t).Addr()}}

	b := &bench{ttl: defaultTTL}
	err := try(func() { b.checkSecured(t.Context(), redisService(), &open) })
	if err == nil || !strings.Contains(err.Error(), "not secured") {
		t.Errorf("got %v, want an error that says that the servers are not secured", err)
	}
}

func TestPeers(t *testing.T) {
	needPeers(t)
	report := wantOutput(t, 0, `killed leader \| python-etcd3 \| cannot fail over`, small("peers", "-ttl", "15s")...)

	for _, service := range []string{"Python", "kazoo", "python-etcd3", "JavaScript", "etcd3", "Java", "jetcd", "Curator"} {
		lines := []string{
			driverLine("64 locks in one client", service, "/s"),
			driverLine("one uncontended lock", service, " ms"),
			driverLine("hand-overs among 8", service, "/s"),
		}
		if service != "python-etcd3" {
			lines = append(lines, `killed leader \| `+service+` \| [\d.]+ s `, `hung leader \| `+service+` \| [\d.]+ s `)
		}

		for _, line := range lines {
			if !regexp.MustCompile(line).MatchString(report) {
				t.Errorf("got no line that matches %q in\n%s", line, report)
			}
		}
	}
}

func TestFailover(t *testing.T) {
	needPeers(t)
	var lines []string
	for _, service := range []string{"fencelock", "etcd Mutex", "ZooKeeper"} {
		lines = append(lines, `kills \| `+service+` \| [\d.]+ s \| [\d.]+ s \| \d+ of 16 with a TTL of 2s \| [\d.]+, [\d.]+ \|`)
	}
	wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small("failover.*kills", "-ttl", "15s")...)
}

func TestDeadMachine(t *testing.T) {
	needPeers(t)
	skip.UnlessRoot(t, "create network namespaces")
	wantOutput(t, 0, `machines \| fencelock \| [\d.]+ s `, small("dead machines", "-ttl", "15s")...)
}

func TestKillUnderIdleClients(t *testing.T) {
	needPeers(t)
	var lines []string
	for _, service := range []string{"fencelock", "tuned Mutex", "ZooKeeper"} {
		lines = append(lines, `7,500 idle clients \| `+service+` \| [^|]+ \| \d+ \| \d+ of 37 \|`)
	}
	wantOutput(t, 0, strings.Join(lines, "(?s:.*)"), small("kill under 7,500")...)
}

func TestFailingServiceDoesNotEndTheRun(t *testing.T) {
	dir := t.TempDir() // with only the go command, so there is no Redis
	check(os.Symlink(must(exec.LookPath("go")), filepath.Join(dir, "go")))
	t.Setenv("PATH", dir)

	lines := []string{
		`unlock, one caller \| Redis \| failed: `,
		rateLine("unlock, one caller", "etcd Mutex"),
		rateLine("UnlockAsync, one caller", "etcd Mutex"),
		`2 of the measurements failed`,
	}
	wantOutput(t, 1, strings.Join(lines, "(?s:.*)"), small("^lock and .*one caller", "-services", "Redis|etcd")...)
}
