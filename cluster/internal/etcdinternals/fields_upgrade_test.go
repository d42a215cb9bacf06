package etcdinternals

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"net"
	"net/url"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/fencelock/fencelock/internal/test/require"
)

// TestUpgrade has a subtest for each thing that this package takes from etcd.
func TestUpgrade(t *testing.T) {
	t.Run("fields", testFields)
	t.Run("metrics", testMetrics)
	t.Run("texts", testTexts)
	t.Run("permissions", testPermissionsWereReviewed)
}

// reviewedVersion is the version of etcd's server in whose source the facts in permissions.go were last confirmed.
const reviewedVersion = "v3.7.5"

// No test can show that a new etcd has no new way to attach a key, or no new use for the applier's lessor.
func testPermissionsWereReviewed(t *testing.T) {
	const server = "go.etcd.io/etcd/server/v3"
	listed, err := exec.CommandContext(t.Context(), "go", "list", "-m", server).Output() // also shows a replacement
	require.NoError(t, err)

	if got := strings.TrimSpace(string(listed)); got != server+" "+reviewedVersion {
		t.Errorf("got %s, want %s. CheckLeasesOnce works inside etcd's permission check: confirm the facts "+
			"at the top of permissions.go in the new source, and then change reviewedVersion", got, reviewedVersion)
	}
}

func testFields(t *testing.T) {
	server, wrapped := startEtcd(t)
	granted, err := server.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)
	_, err = server.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Lease: granted.ID})
	require.NoError(t, err)
	held := func() *lease.Lease { return Lessor(server).Lookup(lease.LeaseID(granted.ID)) }

	for name, works := range map[string]func() bool{
		"Lessor":            func() bool { return held() != nil },
		"Results":           func() bool { return !Results(server).IsRegistered(1) },
		"Raft":              func() bool { return Raft(server).Status().Lead == server.Lead() },
		"SnapshotsInFlight": func() bool { return SnapshotsInFlight(server) == 0 },
		"KeyCount":          func() bool { return KeyCount(held()) == 1 },
		"DivertExpired":     func() bool { return DivertExpired(Lessor(server)) == Lessor(server).ExpiredLeasesC() },
		"RaftLog": func() bool {
			last, _ := RaftLog(server).LastIndex()
			return last > 0
		},
		"RequestSnapshot": func() bool {
			RequestSnapshot(server)
			return true
		},
		"HasCheckpoint": func() bool {
			before := HasCheckpoint(Lessor(server), held())
			return !before && Lessor(server).Checkpoint(held().ID, 300) == nil && HasCheckpoint(Lessor(server), held())
		},
		"RevokeWithoutCommit": func() bool {
			before := commitsToRevoke(t, server)
			RevokeWithoutCommit(Lessor(server))
			return before == 1 && commitsToRevoke(t, server) == 0
		},
		"KeepGrantedTTLs": func() bool {
			fresh, _ := startEtcd(t)
			KeepGrantedTTLs(fresh)
			short, err := fresh.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{})
			return err == nil && short.TTL == 0 && *unexported[int64](held(), "ttl") == 600
		},
		"WrapListener": func() bool { return wrapped || runtime.GOOS == "windows" },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if p := recover(); p != nil {
					t.Error(p)
				}
			}()
			if !works() {
				t.Error("the field no longer holds what it did")
			}
		})
	}
}

// commitsToRevoke returns how often the server commits its database while it revokes a lease.
func commitsToRevoke(t *testing.T, server *etcdserver.EtcdServer) int64 {
	granted, err := server.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)

	database := server.Backend().(interface{ Commits() int64 })
	before := database.Commits()
	_, err = server.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: granted.ID})
	require.NoError(t, err)
	return database.Commits() - before
}

// startEtcd starts a plain etcd, and reports whether WrapListener has reached its listener.
func startEtcd(t *testing.T) (server *etcdserver.EtcdServer, wrapped bool) {
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.UnsafeNoFsync = true
	cfg.BackendBatchInterval = time.Hour // so that the test can count the other commits
	cfg.TickMs, cfg.ElectionMs = 10, 100
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.EnableGRPCGateway = false
	cfg.ListenPeerUrls = nil
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}

	unused := make(chan struct{})
	defer close(unused)
	cfg.ServiceRegister = func(*grpc.Server) { <-unused } // etcd accepts connections only after this
	etcd, err := embed.StartEtcd(cfg)
	require.NoError(t, err)
	t.Cleanup(etcd.Close)

	<-etcd.Server.ReadyNotify()
	WrapListener(etcd.Clients[0], func(inner net.Listener) net.Listener {
		wrapped = true
		return inner
	})
	return etcd.Server, wrapped
}

func testMetrics(t *testing.T) {
	values := func() map[string]float64 {
		families, err := prometheus.DefaultGatherer.Gather()
		require.NoError(t, err)
		byName := map[string]float64{}
		for _, family := range families {
			byName[family.GetName()] = family.Metric[0].GetCounter().GetValue() + family.Metric[0].GetGauge().GetValue()
		}
		return byName
	}

	before := values() // a counter that etcd lacks is not registered yet
	for name, counter := range map[string]func() prometheus.Counter{
		"etcd_debugging_server_lease_expired_total":     ExpiredLeases,
		"etcd_network_client_grpc_sent_bytes_total":     SentBytes,
		"etcd_network_client_grpc_received_bytes_total": ReceivedBytes,
		"etcd_server_proposals_failed_total":            FailedProposals,
		"etcd_server_proposals_pending":                 func() prometheus.Counter { return PendingProposals() },
	} {
		t.Run(name, func(t *testing.T) {
			counter().Inc()
			if was, ok := before[name]; !ok || values()[name] != was+1 {
				t.Error("etcd has no counter with this name and help")
			}
		})
	}
}

// testTexts looks for each string of log.go and errors.go in etcd's source, so there is no second list to keep up to date.
// An argument of containsAny or HasPrefix may match part of a string there. Any other string must match in full.
func testTexts(t *testing.T) {
	theirs := etcdStrings(t)
	for _, file := range []string{"log.go", "errors.go"} {
		eachString(t, file, func(text, callee string) {
			want := "\x00" + text + "\x00"
			if callee == "containsAny" || callee == "HasPrefix" {
				want = text
			}
			t.Run(text, func(t *testing.T) {
				if !strings.Contains(theirs, want) {
					t.Errorf("%s expects %q, which is no longer in etcd's source", file, text)
				}
			})
		})
	}
}

// etcdStrings returns all strings in the source of etcd's server, with a zero byte before and after each.
func etcdStrings(t *testing.T) string {
	dirs, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}",
		"go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/api/v3", "go.etcd.io/raft/v3").Output()
	require.NoError(t, err)

	var all strings.Builder
	for dir := range strings.Lines(string(dirs)) {
		require.NoError(t, filepath.WalkDir(strings.TrimSpace(dir), func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") {
				eachString(t, path, func(text, _ string) { all.WriteString("\x00" + text + "\x00") })
			}
			return err
		}))
	}
	return all.String()
}

// eachString visits the string literals of a file, except for imports and empty ones. callee is the name of the
// function that a literal is passed to, if any.
func eachString(t *testing.T, path string, visit func(text, callee string)) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	require.NoError(t, err)

	ast.PreorderStack(file, nil, func(n ast.Node, stack []ast.Node) bool {
		if _, ok := n.(*ast.ImportSpec); ok {
			return false
		}
		text := literal(n)
		if text == "" {
			return true
		}

		var callee string
		if call, ok := stack[len(stack)-1].(*ast.CallExpr); ok {
			name := types.ExprString(call.Fun)
			callee = name[strings.LastIndex(name, ".")+1:]
		}
		visit(text, callee)
		return false
	})
}

// literal returns the value of a string literal or a sum of them, and otherwise "".
func literal(n ast.Node) string {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(n.Value) // fails for a number
		return text
	case *ast.BinaryExpr:
		if left, right := literal(n.X), literal(n.Y); n.Op == token.ADD && left != "" && right != "" {
			return left + right
		}
	}
	return ""
}
