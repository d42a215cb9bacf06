//go:build sim

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cluster"
	"github.com/fencelock/fencelock/internal/hooks"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
	"github.com/fencelock/fencelock/test/faults/chaos/traffic"
	"github.com/fencelock/fencelock/test/faults/sim/bubble"
	"github.com/fencelock/fencelock/test/faults/sim/record"
)

const (
	// maxDrift is the largest fraction by which a clock may run fast or slow. A session's margin of 10% covers
	// a slow client beside a fast leader.
	maxDrift = 0.04

	// tokenFloor has as many digits as a floor taken from a real clock. The hosts' clocks show the year 2000, and are days apart.
	tokenFloor = 1_800_000_000_000_000

	gatewayHost bubble.Host = "gateway"
	gatewayAddr             = "127.0.0.1:300"
)

// world is the state of a run.
type world struct {
	options
	network  *bubble.Network
	members  []*memberHost
	clients  []*clientHost
	observer *observer

	// The seed chooses these, so that no one setting always hides a bug.
	kinds       []faultKind
	workloads   []string
	think       time.Duration
	pause       time.Duration
	updates     int // the percentage of acquisitions that use Update
	drifting    bool
	together    int           // how many faults may overlap
	maxFaultGap time.Duration // the longest time between two faults
	aim         int           // one request in this many triggers a fault
	noise       int           // one request in this many is disturbed; 0 disables noise

	working context.Context // ends when the clients are to stop working
	closing chan struct{}   // closed when they are to close

	injecting bool
	deposing  bool // see onLeader
	round     int  // the number of the current round of overlapping faults
	active    int  // the number of active faults
	injected  []history.Fault

	applied   int64 // see revision
	store     history.Store
	notes     []record.Line // what else the timeline shows
	histories []string
	end       history.Facts
	aborted   string
}

// host is a machine with one process.
type host struct {
	name    bubble.Host
	clock   bubble.Clock
	process *bubble.Process
	lives   int
	busy    bool // paused, or restarting
}

type memberHost struct {
	host
	client, peer, http string // addresses
	dir                string
	member             *cluster.Member // nil while it is down
	latest             *cluster.Member // the most recently started member, even if it is down
	closeAPI           func()
}

type clientHost struct {
	host
	onlyHTTP     bool            // use only the HTTP API, where the workloads allow it
	idle, exited <-chan struct{} // closed when the current life goes idle and exits, respectively
	sleepBegan   history.Time    // see recordPostponement
	proxy
}

// life returns the name of the client's current life, as in the histories.
func (c *clientHost) life() string { return fmt.Sprintf("%s.%d", c.name, c.lives) }

func newWorld(network *bubble.Network, opts options) *world {
	// Queues form where holders think for longer than the others pause. The two times are never both very short,
	// which would produce too many requests.
	pace := pick([]struct{ think, pause time.Duration }{
		{2 * time.Millisecond, 8 * time.Second},
		{40 * time.Millisecond, 4 * time.Second},
		{150 * time.Millisecond, time.Second},
		{300 * time.Millisecond, 300 * time.Millisecond},
		{300 * time.Millisecond, 8 * time.Second},
	}...)

	w := &world{
		options:     opts,
		network:     network,
		think:       pace.think,
		pause:       pace.pause,
		updates:     pick(0, 20, 50, 90),
		drifting:    oneIn(2),
		together:    1 + rand.IntN(3),
		maxFaultGap: pick(10*time.Second, 15*time.Second, 40*time.Second),
		aim:         pick(60, 250, 2000),
		noise:       pick(0, 40, 10),
		closing:     make(chan struct{}),
	}

	clients := 2 + rand.IntN(4)
	service := oneIn(2) // the first client uses only the HTTP API
	if w.dense != "" {
		clients = 4
		service = true
		w.together = 2
		w.maxFaultGap = 2 * time.Second
		w.aim = 30
		w.noise = 12
		w.think, w.pause = 200*time.Millisecond, time.Second
		if w.dense == "free" {
			w.think, w.pause = 40*time.Millisecond, 5*time.Second
		}
	}

	w.ttl = cmp.Or(w.ttl, pick[time.Duration](2, 3, 5, 15)*time.Second)
	crowded := func(workload string) bool { return workload == history.Crowd || workload == history.Readers }
	usual := append(slices.DeleteFunc(traffic.SimWorkloads(), crowded), "counter", "counter")
	for range 2 + rand.IntN(3) {
		w.workloads = append(w.workloads, pick(usual...))
	}
	if oneIn(12) { // a crowd takes several times as long to simulate
		w.workloads = append(w.workloads, pick(history.Crowd, history.Readers))
	}
	if oneIn(4) { // the two workloads whose locks are also acquired together
		w.workloads[0], w.workloads[1] = "counter", "set"
	}
	if w.workload != "" {
		w.workloads = strings.Split(w.workload, ",")
	}
	slices.Sort(w.workloads)

	w.size = cmp.Or(w.size, pick(3, 3, 5))
	w.timings = cmp.Or(w.timings, pick("equal", "equal", "mixed"))
	for i := 1; i <= w.size; i++ {
		address := func(base int) string { return fmt.Sprint("127.0.0.1:", base+i) }
		w.members = append(w.members, &memberHost{host: w.newHost("m", i), client: address(100), peer: address(200), http: address(300)})
	}
	for i := range clients {
		w.clients = append(w.clients, &clientHost{host: w.newHost("c", i+1), onlyHTTP: service && i == 0})
	}

	w.chooseFaults()
	theWorld = w
	return w
}

func (w *world) newHost(kind string, number int) host {
	h := host{name: bubble.Host(fmt.Sprint(kind, number))}
	if w.drifting {
		h.clock = bubble.Clock{Drift: pick(-maxDrift, 0, maxDrift), Offset: upTo(time.Second, 48*time.Hour)}
	}
	return h
}

// fastestClock returns the highest drift of a member's clock.
func (w *world) fastestClock() (drift float64) {
	for _, m := range w.members {
		drift = max(drift, m.clock.Drift)
	}
	return drift
}

func (w *world) describe() string {
	var kinds []string
	for _, k := range w.kinds {
		kinds = append(kinds, k.name)
	}

	if w.drifting {
		kinds = append(kinds, "drifting clocks")
	}
	if w.noise > 0 {
		kinds = append(kinds, fmt.Sprintf("1 request in %d disturbed", w.noise))
	}

	return fmt.Sprintf("%d members with %s timings, %d clients, TTL %v; %s; %s",
		w.size, w.timings, len(w.clients), w.ttl, strings.Join(w.workloads, ", "), strings.Join(kinds, ", "))
}

func (w *world) endpoints() (all []string) {
	for _, m := range w.members {
		all = append(all, m.client)
	}
	return all
}

func (w *world) startCluster() {
	var started []<-chan struct{}
	for _, m := range w.members {
		m.dir = string(m.name)
		started = append(started, w.startMember(m))
	}
	for _, done := range started {
		<-done
	}

	if w.timings == "mixed" {
		w.restartFollowers()
	}

	<-w.network.NewProcess(gatewayHost, bubble.Clock{}).Go(func() {
		w.serveAPI(gatewayAddr, gatewayConfig{Client: client.Config{Endpoints: w.endpoints()}})
	})
}

// startMember starts a new process for a member. The channel is closed when it is ready.
func (w *world) startMember(m *memberHost) <-chan struct{} {
	m.lives++
	m.process = w.network.NewProcess(m.name, m.clock)

	cfg := cluster.Config{
		Name:           string(m.name),
		DataDir:        m.dir,
		ListenClient:   []string{m.client},
		ListenPeer:     []string{m.peer},
		InitialCluster: map[string][]string{},
		TokenFloor:     tokenFloor,
		StartTimeout:   overtime,
		Logger:         w.newLogger(m.name),
		UnsafeNoFsync:  true, // a killed process loses nothing that it has written
	}
	cfg.Heartbeat, cfg.Election = w.chooseTiming(m)
	for _, peer := range w.members {
		cfg.InitialCluster[string(peer.name)] = []string{peer.peer}
	}

	return m.process.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), overtime)
		defer cancel()
		member, err := cluster.Start(ctx, cfg)
		if err != nil {
			w.abort("%s does not start: %v", m.name, err)
		}

		m.member, m.latest = member, member
		toMember := client.Config{Endpoints: []string{m.client}}
		m.closeAPI = w.serveAPI(m.http, gatewayConfig{Client: toMember, Txn: hooks.Of(member).Txn, Health: member.StallErr})
	})
}

// newLogger returns a logger that stamps entries with the true time. Entries are encoded even if they
// are discarded, so that -logs does not change the run.
func (w *world) newLogger(name bubble.Host) *zap.Logger {
	out := io.Discard
	if w.logs {
		out = os.Stderr
	}
	format := zap.NewDevelopmentEncoderConfig()
	format.EncodeTime = func(_ time.Time, line zapcore.PrimitiveArrayEncoder) { line.AppendString(record.Stamp(history.Now())) }
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(format), zapcore.AddSync(out), zap.InfoLevel)).Named(string(name))
}

// serveAPI serves the HTTP API in the caller's process. The gateway's names are declared in ../patch/storm.go.txt.
func (w *world) serveAPI(address string, cfg gatewayConfig) (stop func()) {
	api, err := newGateway(cfg)
	if err != nil {
		w.abort("HTTP API: %v", err)
	}

	listener, err := net.Listen("tcp", address)
	if err != nil {
		w.abort("HTTP API: %v", err)
	}

	server := newGatewayServer(api)
	go func() { _ = server.Serve(listener) }()
	return func() {
		_ = api.Close()
		_ = server.Close()
	}
}

// trafficConfig returns the configuration for one life of a client.
func (w *world) trafficConfig(life string) traffic.Config {
	apis := []string{"http://" + gatewayAddr}
	for _, m := range w.members {
		apis = append(apis, "http://"+m.http)
	}
	rand.Shuffle(len(apis), func(i, j int) { apis[i], apis[j] = apis[j], apis[i] })

	w.histories = append(w.histories, life+".history")
	return traffic.Config{
		Client:    life,
		History:   life + ".history",
		Endpoints: w.endpoints(),
		APIs:      apis,
		TTL:       w.ttl,
		Seed:      w.seed,
		Targets:   []string{"kv"},
		Workloads: w.workloads,
		Folder:    ".",
		Think:     w.think,
		Sim: &traffic.Sim{
			Pause:    w.pause,
			Updates:  w.updates,
			Revision: w.revision,
			Idle:     func() {},
		},
	}
}

// startClient starts a new life of a client.
func (w *world) startClient(c *clientHost) {
	c.lives++
	cfg := w.trafficConfig(c.life())
	cfg.Hasty = pick(0, 0, 300*time.Microsecond, 50*time.Millisecond)
	cfg.Sim.Username = pick("", "user") // the cluster has no users, and without a password there is no login
	cfg.Sim.OverHTTP = 12
	if c.onlyHTTP { // like a service in Python, it has many requests in its session
		cfg.Workloads = slices.Repeat(cfg.Workloads, 2)
		cfg.Sim.OverHTTP, cfg.Sim.Updates = 100, 0
	}

	idle := make(chan struct{})
	cfg.Sim.Transport = httpProxy{&http.Transport{}, c}
	cfg.Sim.Idle = func() {
		close(idle)
		<-w.closing
	}

	c.process = w.network.NewProcess(c.name, c.clock)
	c.idle = idle
	c.exited = c.process.Go(func() {
		if err := traffic.Main(w.working, cfg); err != nil {
			w.abort("%s: %v", cfg.Client, err)
		}
	})
}

func (w *world) awaitClients(event func(*clientHost) <-chan struct{}) {
	for _, c := range w.clients {
		<-event(c)
	}
}

// readEverything has a new client take each lock, and read what is behind it.
func (w *world) readEverything() {
	cfg := w.trafficConfig("last.1")
	cfg.Final = true
	if err := traffic.Main(context.Background(), cfg); err != nil {
		w.abort("after all faults were healed, %v", err)
	}
}

// revision returns the last revision that any member has applied.
func (w *world) revision() int64 {
	for _, m := range w.members {
		w.applied = max(w.applied, m.latest.Revision())
	}
	return w.applied
}

// leader returns the member that leads in the highest term, or the first member if none leads.
func (w *world) leader() *memberHost {
	leader, term := w.members[0], uint64(0)
	for _, m := range w.members {
		if m.member != nil && m.member.IsLeader() && m.member.Term() > term {
			leader, term = m, m.member.Term()
		}
	}
	return leader
}
