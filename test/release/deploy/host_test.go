//go:build system

package deploy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/docpage"
	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
)

// manual returns the pages on installing and operating a cluster, joined into a single page.
func manual(t *testing.T) *docpage.Page {
	t.Helper()
	var text string
	for _, name := range []string{"install.md", "backup.md", "operations.md", "console.md", "runbook.md"} {
		text += require.File(t, top, "docs/operations", name)
	}
	return docpage.Parse(text)
}

// host is the machine outside the containers. It runs the manual's commands that start containers.
type host struct {
	program string // fencelock
	image   string

	dockerRun, composeUp string
}

func newHost(t *testing.T) host {
	t.Helper()
	page := manual(t)
	blocks := page.Blocks(t, "Run in containers", 2)
	h := host{dockerRun: blocks[0], composeUp: blocks[1]}
	h.image, h.program = buildImage(t)
	return h
}

// composeV1 makes "docker compose" run docker-compose, which test/setup.sh installs. That version has no
// --wait flag, so the shell function itself waits until the members are healthy.
const composeV1 = `docker() {
	if [ "$1" != compose ]; then command docker "$@"; return; fi
	shift
	docker-compose $(echo "$@" | sed s/--wait//)
	case "$*" in *--wait*)
		project=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
		until [ $(command docker ps --quiet --filter=$project --filter=health=healthy | wc -l) = 3 ]; do sleep 0.2; done
	esac
}
`

// shell runs commands at the top of the repository, and returns their output. env begins with "env".
func (h host) shell(t *testing.T, env []string, commands string) string {
	t.Helper()
	script := fmt.Sprintf("cd %s\nPATH=%s:$PATH\n%s%s", top, filepath.Dir(h.program), composeV1, commands)
	args := append(env[:len(env):len(env)], "FENCELOCK_CLIENT_REQUEST_TIMEOUT=1m", "sh", "-ec", script)
	out, err := run(t.Context(), 3*testTimeout, nil, args...)
	require.NoError(t, err)
	return out
}

// wantSingleMember checks that the CLI, the console and Python reach a container with published ports.
func (h host) wantSingleMember(t *testing.T) {
	name := fmt.Sprintf("fencelock-single-%d", os.Getpid())
	client, api := freeAddress(t), freeAddress(t)
	t.Cleanup(func() {
		cleanUp(t, "docker", "rm", "--force", name)
		cleanUp(t, "docker", "volume", "rm", name)
	})

	// The image alone founds no open cluster, and leaves the volume fit for the next attempt.
	refusal := h.shell(t, []string{"env"}, "! docker run --rm -v "+name+":/var/lib/fencelock "+h.image+" 2>&1")
	if want := "FENCELOCK_SERVER_INSECURE=true"; !strings.Contains(refusal, want) {
		t.Errorf("without a flag: got %s, want a refusal that names %s", refusal, want)
	}

	commands := strings.NewReplacer("--name fencelock", "--name "+name, "-v fencelock", "-v "+name, "fencelock server", h.image+" server",
		"127.0.0.1:2379", client, "127.0.0.1:2382", api).Replace(h.dockerRun)
	if out := h.shell(t, []string{"env", "FENCELOCK_CLIENT_ENDPOINTS=" + client}, commands); !strings.Contains(out, "leader") {
		t.Errorf("got the status %s, want a leader", out)
	}

	awaitConsole(t, "http://"+api, "1 of 1 responding")
	awaitConsole(t, "http://"+strings.Replace(api, "127.0.0.1", "localhost", 1), "1 of 1 responding")
	mustRun(t, "env", "PYTHONPATH="+filepath.Join(top, "client/python"), "python3", "-B", "-c",
		"import fencelock, sys\nwith fencelock.Client([sys.argv[1]]) as client, client.lock('first'): pass", "http://"+api)

	if status, _ := get(t, "http://"+api+"/v1/cluster", "rebound.example"); status != http.StatusMisdirectedRequest {
		t.Errorf("got the status %d for an unknown host name, want 421", status)
	}
}

// wantVisible checks what the host sees of the Compose cluster, whose names it cannot resolve.
func (h host) wantVisible(t *testing.T, c *containers) {
	all := strings.Join(c.endpoints(), ",")
	if out := h.shell(t, c.env, "fencelock status --endpoints "+all); strings.Contains(out, "unreachable") {
		t.Errorf("got\n%s\nwant all members reachable", out)
	}

	awaitConsole(t, h.startConsole(t, all), "3 of 3 responding")
	page := awaitConsole(t, h.startConsole(t, c.endpoints()[0]), "cannot be reached from here")
	if strings.Contains(page, "member replace") {
		t.Errorf("with one endpoint, the console advises to replace healthy members:\n%s", page)
	}

	for i, port := range c.httpPorts {
		url := fmt.Sprintf("http://127.0.0.1:%d", port)
		awaitConsole(t, url, "3 of 3 responding")
		if status, body := get(t, url+"/v1/cluster", members[i]+":2382"); status != http.StatusOK {
			t.Errorf("got %d %s for the name %s, which other containers use; want 200", status, body, members[i])
		}
	}
}

// startConsole runs "fencelock console" until the test ends, and returns its URL.
func (h host) startConsole(t *testing.T, endpoints string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), h.program, "console", "--endpoints", endpoints)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed

	url, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(url)
}

// awaitConsole waits until the console's cluster page contains the text, and returns the page.
func awaitConsole(t *testing.T, url, text string) (page string) {
	t.Helper()
	require.Eventually(t, testTimeout, poll, "the console at "+url+" says "+text, func() bool {
		_, page = get(t, url+"/console/cluster", "")
		return strings.Contains(page, text)
	})
	return page
}

// get returns the response to a request with a Host header, or 0 and the error.
func get(t *testing.T, url, host string) (status int, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	req.Host = host

	resp, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: testTimeout}).Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(text)
}

func freeAddress(t *testing.T) string {
	t.Helper()
	free, err := port.Free()
	require.NoError(t, err)
	return fmt.Sprintf("127.0.0.1:%d", free)
}
