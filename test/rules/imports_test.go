// Package rules tests the house rules that no linter knows: allowed imports, the public API, links, tested examples,
// and the build tags of tests.
package rules

import (
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

const (
	root   = "../.."
	module = "github.com/fencelock/fencelock"
)

// importRules says which packages may depend on which. "Link" means to import directly or transitively. Tests are ignored.
var importRules = []struct {
	name     string
	of       string // packages, see matches
	verb     string // "may import", "may link", "must not import" or "must not link"
	what     string
	from, to string // a sample that breaks the rule
}{
	{"fencing is the standard library only", "./fencing", "may link", "std", "./fencing", "golang.org/x/sys/unix"},
	{"internal/wire/keys adds only fencing", "./internal/wire/keys", "may link", "std ./fencing", "./internal/wire/keys", "./fencing/kv"},
	{"nothing in fencing reaches above it", "./fencing/...", "must not link", "./... -./fencing/...",
		"./fencing/sqlfence", "./internal/wait"},
	{"fences need no driver",
		"./fencing/sqlfence/... ./fencing/redisfence/... ./fencing/filefence/... ./fencing/memfence/... ./fencing/s3fence",
		"may link", "std ./fencing ./fencing/internal/...", "./fencing/sqlfence", "github.com/jackc/pgx/v5"},
	{"the HTTP fence adds only httpsnoop", "./fencing/httpfence/...",
		"may link", "std ./fencing ./fencing/internal/... github.com/felixge/httpsnoop", "./fencing/httpfence", "github.com/gin-gonic/gin"},
	{"the gRPC fence needs only gRPC", "./fencing/grpcfence/...",
		"may import", "std ./fencing ./fencing/internal/... ./fencing/grpcfence/... google.golang.org/...",
		"./fencing/grpcfence", "go.etcd.io/etcd/client/v3"},
	{"the client does not link the etcd server", "./client/... ./fencing/...", "must not link", "go.etcd.io/etcd/server/...",
		"./client/metrics", "go.etcd.io/etcd/server/v3/embed"},
	{"only oteltrace brings OpenTelemetry into a client", "./client/... ./fencing/... -./client/oteltrace",
		"must not link", "go.opentelemetry.io/...", "./client", "go.opentelemetry.io/otel"},
	{"internal/secure/certs adds only the decoding of text", "./internal/secure/certs", "may import", "std ./internal/input",
		"./internal/secure/certs", "./cluster/internal/disk"},
	{"client knows neither cluster nor config", "./client/...", "must not link", "./cluster/... ./config/... ./cmd/...",
		"./client", "./cluster"},
	{"cluster knows neither client nor config", "./cluster/...", "must not link", "./client/... ./config/... ./cmd/...",
		"./cluster", "./client"},
	{"internal knows neither cmd nor config nor cluster", "./internal/... -./internal/test/locktest/...",
		"must not link", "./cmd/... ./config/... ./cluster/...", "./internal/admin", "./config"},
	{"internal lies below the client", "./internal/... -./internal/test/...",
		"must not link", "./client/...", "./internal/engine/core", "./client"},
	{"only the command and tests reach a member's hooks", "./... -./cluster -./cluster/clustertest -./cmd/... -./test/...",
		"must not import", "./internal/hooks", "./client", "./internal/hooks"},
	{"internal/admin does not link the etcd server", "./internal/admin", "must not link", "go.etcd.io/etcd/server/...",
		"./internal/admin", "go.etcd.io/etcd/server/v3/embed"},
	{"only cluster imports the etcd server", "./... -./cluster/...", "must not import", "go.etcd.io/etcd/server/...",
		"./cmd/internal/cli", "go.etcd.io/etcd/server/v3/embed"},
	{"only etcdinternals reaches into etcd", "./cluster/... -./cluster/internal/etcdinternals", "must not import", "unsafe reflect",
		"./cluster/internal/leases", "unsafe"},
	{"only cli imports cobra", "./... -./cmd/internal/cli/...", "must not import", "github.com/spf13/cobra/...",
		"./cmd/fencelock", "github.com/spf13/cobra"},
	{"only config imports viper", "./... -./config/...", "must not import", "github.com/spf13/viper/...",
		"./cmd/internal/cli", "github.com/spf13/viper"},
	{"only cli imports config", "./... -./cmd/internal/cli/... -./config/...", "must not import", "./config/...",
		"./test/bench", "./config"},
	{"the core lies below the rest of the engine", "./internal/engine/core", "must not link",
		"./internal/engine/... -./internal/engine/conn -./internal/engine/lease -./internal/engine/queue",
		"./internal/engine/core", "./internal/engine/kvstore"},
	{"the store knows nothing of members and connections", "./internal/engine/kvstore", "must not import", "google.golang.org/grpc/...",
		"./internal/engine/kvstore", "google.golang.org/grpc"},
	{"the rule of who holds has no clock and no network", "./internal/wire/keys", "must not import", "context net/... os/... syscall",
		"./internal/wire/keys", "net"},
	{"the product does not import what tests are made of",
		"./... -./test/... -./internal/test/... -./*/*test -./*/*/*test -./cmd/internal/cli/clitest",
		"must not import", "testing/... ./test/... ./internal/test/... ./*/*test ./cmd/internal/cli/clitest",
		"./cmd/internal/cli", "./cluster/clustertest"},
}

func TestImports(t *testing.T) {
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...")
	list.Dir, list.Stderr = root, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)

	imports := map[string][]string{}
	for line := range strings.Lines(string(out)) {
		words := strings.Fields(line)
		imports[words[0]] = words[1:]
	}
	if len(imports[module+"/client"]) == 0 {
		t.Fatalf("found no package %s/client", module)
	}

	for _, r := range importRules {
		t.Run(r.name, func(t *testing.T) {
			for _, chain := range breaches(imports, r.of, r.verb, r.what) {
				t.Error(chain)
			}

			from, to := importPath(r.from), importPath(r.to)
			if got := breaches(map[string][]string{from: {"errors"}}, r.of, r.verb, r.what); len(got) != 0 {
				t.Errorf("objects to importing errors: %q", got)
			}

			direct := breaches(map[string][]string{from: {"errors", to}}, r.of, r.verb, r.what)
			through := breaches(map[string][]string{from: {"errors"}, "errors": {to}}, r.of, r.verb, r.what)
			if links := strings.HasSuffix(r.verb, "link"); len(direct) != 1 || (len(through) == 1) != links {
				t.Errorf("%s imports %s: got objections %q, and %q if it does so through errors", from, to, direct, through)
			}
		})
	}
}

// Each package that is not internal is a promise to users, so adding one is a decision.
func TestPublicPackages(t *testing.T) {
	want := strings.Fields(`client client/history client/hold client/metrics client/oteltrace client/recipe
		cluster cluster/clustertest cluster/snapshot config
		fencing fencing/fencingtest fencing/filefence fencing/grpcfence fencing/httpfence fencing/kv
		fencing/memfence fencing/redisfence fencing/s3fence fencing/s3fence/s3test fencing/sqlfence`)
	if got := publicPackages(t); !slices.Equal(got, want) {
		t.Errorf("got the public packages %q, want %q", got, want)
	}
}

// publicPackages returns the folders of the main module that a user may import.
func publicPackages(t *testing.T) (folders []string) {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", "list", "-f", `{{if ne .Name "main"}}{{.ImportPath}}{{end}}`, "./...")
	list.Dir, list.Stderr = root, os.Stderr
	out, err := list.Output()
	require.NoError(t, err)

	for _, pkg := range strings.Fields(string(out)) {
		pkg = strings.TrimPrefix(pkg, module+"/")
		if !isInternal(pkg) && !strings.HasPrefix(pkg, "test/") {
			folders = append(folders, pkg)
		}
	}
	return folders
}

func isInternal(pkg string) bool {
	return slices.Contains(strings.Split(pkg, "/"), "internal")
}

// breaches returns the chains of imports that break a rule, in the form "a -> b -> c".
func breaches(imports map[string][]string, of, verb, what string) (chains []string) {
	for pkg := range imports {
		if !matches(pkg, of) {
			continue
		}

		seen := map[string]bool{}
		for queue := [][]string{{pkg}}; len(queue) > 0; queue = queue[1:] {
			chain := queue[0]
			for _, next := range imports[chain[len(chain)-1]] {
				if seen[next] {
					continue
				}
				seen[next] = true
				longer := append(slices.Clone(chain), next)
				if matches(next, what) != strings.HasPrefix(verb, "may") {
					chains = append(chains, strings.Join(longer, " -> "))
				}
				if strings.HasSuffix(verb, "link") {
					queue = append(queue, longer)
				}
			}
		}
	}
	return chains
}

// matches reports whether a list of patterns includes a package. The last pattern that fits decides, and a leading minus
// makes it exclude the package. A pattern is "std", an import path, or a path in this module ("./client"). It may have
// path.Match's wildcards, or end in "/..." to cover all packages below it as well.
func matches(pkg, patterns string) (in bool) {
	for _, pattern := range strings.Fields(patterns) {
		pattern, not := strings.CutPrefix(pattern, "-")
		pattern = importPath(pattern)
		fits, _ := path.Match(pattern, pkg)
		if above, ok := strings.CutSuffix(pattern, "/..."); ok {
			fits = pkg == above || strings.HasPrefix(pkg, above+"/")
		} else if pattern == "std" {
			first, _, _ := strings.Cut(pkg, "/")
			fits = !strings.Contains(first, ".")
		}

		if fits {
			in = !not
		}
	}
	return in
}

// importPath turns a path in this module, such as "./client", into an import path.
func importPath(pattern string) string {
	if rest, ok := strings.CutPrefix(pattern, "./"); ok {
		return module + "/" + rest
	}
	return pattern
}
