//go:build system

// Package install tests that every part installs from a git URL, with the commands of its guide, and then takes a lock.
//
// The commands and the sources both come from HEAD, so commit a change before you test it. Everything is installed
// outside the checkout, and the user's own settings for git and Go stay as they are. Other projects' libraries come from
// the user's caches, but our own never enter those, where they could hide a part that was not installed.
package install

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/fencelock/fencelock/cluster/clustertest"
	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
	"github.com/fencelock/fencelock/test/internal/program"
	"github.com/fencelock/fencelock/test/internal/workers"
)

func TestInstallFromGit(t *testing.T) {
	for _, tool := range []string{"git", "python3", "npm", "mvn"} {
		if _, err := exec.LookPath(tool); err != nil {
			skip.Test(t, "%v: run test/setup.sh --all", err)
		}
	}
	u := newUser(t)

	// The parts install side by side, and then wait for the one member, which runs the installed binary.
	var parts sync.WaitGroup
	defer parts.Wait()
	started := make(chan struct{})
	defer close(started)
	for name, install := range map[string]func(*testing.T, *user) string{
		"Python": installPython, "JavaScript": installJavaScript, "Java and Spring": installJava,
	} {
		parts.Go(func() {
			t.Run(name, func(t *testing.T) {
				script := install(t, u)
				<-started
				u.wantToken(t, script)
			})
		})
	}
	parts.Go(func() { t.Run("Helm", func(t *testing.T) { renderChart(t, u) }) })

	u.run(t, u.guide(t, "libraries").Code(t, "Set up", "sh")+`ln -s "$(command -v fencelock)" installed`)
	member := program.StartCommand(t, u.command(t, "exec ./installed server "+u.listen))
	member.AwaitLine(t, "ready ")
	u.wantToken(t, `./installed lock binary -- printenv FENCELOCK_TOKEN`)

	parts.Go(func() { t.Run("Go", func(t *testing.T) { u.wantToken(t, installGo(t, u)) }) })
}

// Each of the following functions installs a part, and returns a script that takes a lock with it and prints the token.

func installGo(t *testing.T, u *user) string {
	u.run(t, u.guide(t, "go").Code(t, "Set up", "sh")+`go get github.com/fencelock/fencelock/client/oteltrace@HEAD`)

	// "go get" cannot fetch a module that needs a replacement, so all that users import must be in the main one.
	if got := u.run(t, `git -C origin ls-files '*go.mod' ':!test' ':!examples' ':!*/internal/*'`); got != "go.mod" {
		t.Errorf("got the modules\n%s\nwant only the main one", got)
	}
	return `cd bank; cp "$PROGRAMS/main.go" .; go run .`
}

func installPython(t *testing.T, u *user) string {
	u.run(t, u.guide(t, "python").Code(t, "Set up", "sh"))

	installed := u.run(t, `echo "$PWD"/bank-python/.venv/lib/*/site-packages`)
	got := u.run(t, `cd "`+installed+`"; cut -d, -f1 fencelock-*.dist-info/RECORD | grep -Ev 'dist-info/|\.pyc$' | sort`)
	if want := u.run(t, `git -C origin/client/python ls-files fencelock | sort`); got != want {
		t.Errorf("got the files\n%s\nwant\n%s", got, want)
	}
	return `bank-python/.venv/bin/python -I -c 'from fencelock import *
with lock("python", timeout=30) as held: print(held.token)'`
}

func installJavaScript(t *testing.T, u *user) string {
	u.run(t, u.guide(t, "javascript").Code(t, "Set up", "sh"))

	got := u.run(t, `cd bank-js/node_modules/fencelock; find * -type f | sort`)
	want := u.run(t, `cd origin; git ls-files README.md package.json client/js/{package.json,fencelock.*,lib} | sort`)
	if got != want {
		t.Errorf("got the files\n%s\nwant\n%s", got, want)
	}

	require.NoError(t, exec.CommandContext(t.Context(), filepath.Join(u.checkout, "client/js/test/install.sh")).Run())
	u.run(t, `cd bank-js; cp "$PROGRAMS/main.mts" .; tools=$CHECKOUT/client/js/test/node_modules
"$tools/.bin/tsc" --strict --skipLibCheck --module nodenext --target esnext --typeRoots "$tools/@types" --types node main.mts`)
	return `cd bank-js; node main.mjs`
}

// The program uses all three jars, but its POM names only the one that depends on the others.
func installJava(t *testing.T, u *user) string {
	page := u.guide(t, "java")
	commands := page.Blocks(t, "Set up", 2)
	u.run(t, commands[0])

	pom := strings.Replace(page.Code(t, "Set up", "xml"), ">fencelock<", ">fencelock-shedlock<", 1)
	require.NoError(t, os.WriteFile(filepath.Join(u.dir, "bank-java/pom.xml"), []byte(pom), 0o600))
	u.run(t, "cd bank-java\n"+commands[1])

	if got := u.run(t, `find maven/io/github/fencelock -name '*-tests.jar'`); got != "" {
		t.Errorf("got %s, want no tests to be installed", got)
	}
	return `cd bank-java; java ` + strings.Join(workers.JavaOptions(), " ") + ` -cp 'target/dependency/*' "$PROGRAMS/Main.java"`
}

// renderChart checks that a clone has all that the chart needs. test/release/kubernetes installs it on real nodes.
func renderChart(t *testing.T, u *user) {
	helm, _ := filepath.Glob("/opt/fencelock-test/helm-*/bin")
	if len(helm) == 0 {
		skip.Test(t, "no Helm here: run test/setup.sh --all")
	}
	page := docpage.Read(t, filepath.Join(u.dir, "origin/docs/operations/kubernetes.md"))

	u.run(t, `git clone "$REPO" chart`)
	require.NoError(t, os.WriteFile(filepath.Join(u.dir, "chart/values.yaml"), []byte(page.Code(t, "Install", "yaml")), 0o600))
	install := regexp.MustCompile(`(?m)^helm install (.*)`).FindStringSubmatch(page.Code(t, "Install", "sh"))
	if install == nil {
		t.Fatal("the page does not install the chart")
	}
	if got := u.run(t, "cd chart; "+helm[len(helm)-1]+"/helm template "+install[1]); !strings.Contains(got, "\nkind: StatefulSet\n") {
		t.Errorf("got the manifests\n%s\nwant a StatefulSet", got)
	}
}

// A user has an empty directory, and the URL of a repository in $REPO.
type user struct {
	dir      string
	checkout string
	listen   string // the flags of the member that the user's clients expect
	env      []string
}

func newUser(t *testing.T) *user {
	t.Helper()
	u := &user{dir: t.TempDir(), checkout: require.Must(filepath.Abs("../../.."))(t)}
	u.env = []string{"CHECKOUT=" + u.checkout, "PROGRAMS=" + require.Must(filepath.Abs("testdata"))(t)}

	// The checkout may be shallow, or on no branch. With a fixed date, the same tree has the same version in Go's build cache.
	u.run(t, `mkdir origin; git -C "$CHECKOUT" archive HEAD | tar -x -C origin
cp "$(go env GOENV)" go.env || true
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_{NAME=test,EMAIL=test@example.com,DATE=2026-01-01T00:00:00Z}
cd origin; git init --quiet; git add --force .; git commit --quiet --message HEAD; git repack -adq`)

	modules, maven := filepath.Join(u.dir, "modules"), filepath.Join(u.dir, "maven")
	shareCache(t, u.run(t, "go env GOMODCACHE"), modules, "github.com/fencelock", "cache/download/github.com/fencelock", "cache/vcs")
	shareCache(t, u.run(t, "echo ~/.m2/repository"), maven, "io/github/fencelock")

	client, http := clustertest.FreeAddress(t), clustertest.FreeAddress(t)
	u.listen = "--listen-client " + client + " --listen-http " + http +
		" --listen-peer " + clustertest.FreeAddress(t) + " --listen-metrics " + clustertest.FreeAddress(t)
	u.env = append(u.env,
		"REPO=file://"+filepath.Join(u.dir, "origin"),
		"GIT_CONFIG_GLOBAL="+filepath.Join(u.dir, "gitconfig"),
		"GOENV="+filepath.Join(u.dir, "go.env"),
		"GOPATH="+filepath.Join(u.dir, "go"),
		"GOBIN="+filepath.Join(u.dir, "go/bin"),
		"GOPRIVATE=", // a variable would override the guide's setting
		"GOMODCACHE="+modules,
		"GOFLAGS="+u.run(t, "go env GOFLAGS")+" -modcacherw", // so that the directory can be removed
		workers.MavenOptions()+" -Dmaven.repo.local="+maven,
		"FENCELOCK_CLIENT_ENDPOINTS="+client,
		"FENCELOCK_HTTP=http://"+http,
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m",
	)
	return u
}

// shareCache fills the new directory dir with links to all that the directory cache holds, except for the private paths.
func shareCache(t *testing.T, cache, dir string, private ...string) {
	t.Helper()
	require.NoError(t, os.Mkdir(dir, 0o700))
	entries, err := os.ReadDir(cache)
	if !errors.Is(err, fs.ErrNotExist) {
		require.NoError(t, err)
	}

	for _, entry := range entries {
		var below []string
		for _, path := range private {
			if rest, ok := strings.CutPrefix(path, entry.Name()+"/"); ok {
				below = append(below, rest)
			}
		}

		from, to := filepath.Join(cache, entry.Name()), filepath.Join(dir, entry.Name())
		if len(below) > 0 {
			shareCache(t, from, to, below...)
		} else if !slices.Contains(private, entry.Name()) {
			require.NoError(t, os.Symlink(from, to))
		}
	}
}

func (u *user) guide(t *testing.T, name string) *docpage.Page {
	t.Helper()
	return docpage.Read(t, filepath.Join(u.dir, "origin/docs/guides", name+".md"))
}

func (u *user) command(t *testing.T, script string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir = u.dir
	cmd.Env = append(cmd.Environ(), u.env...)
	return cmd
}

// run runs a script, and returns its standard output.
func (u *user) run(t *testing.T, script string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := u.command(t, script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s\nfailed: %v\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

func (u *user) wantToken(t *testing.T, script string) {
	t.Helper()
	out := u.run(t, script)
	if token, err := strconv.ParseUint(out, 10, 64); err != nil || token == 0 {
		t.Errorf("%s: got %q, want a token", script, out)
	}
}
