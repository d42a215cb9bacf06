//go:build long

package cli

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/cmd/internal/cli/clitest"
	"github.com/fencelock/fencelock/internal/test/require"
)

// farMember is not on loopback, so a proxy applies to it. It is not a valid name, so no DNS server is asked.
const farMember = "member..invalid"

// failWithEnv runs a command line that must fail, and returns its output. The command gets a process of its own,
// because Go reads the variables for proxies only once.
func failWithEnv(t *testing.T, args string, env ...string) string {
	t.Helper()
	cmd := exec.CommandContext(clitest.Context(t), require.Must(os.Executable())(t), strings.Fields(args)...)
	cmd.Dir = t.TempDir()
	cmd.Env = append([]string{
		"FENCELOCK_TEST_MAIN=1",
		"FENCELOCK_CLIENT_ENDPOINTS=" + farMember + ":2379",
		"FENCELOCK_CLIENT_REQUEST_TIMEOUT=300ms",
	}, env...)

	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Fatalf("%s: got success, want a failure: %s", args, out)
	}
	return string(out)
}

// startRefusingProxy starts a proxy whose error page repeats the credentials of the request.
func startRefusingProxy(t *testing.T) string {
	return startListener(t, func(c net.Conn) {
		if req, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			page := "<html>" + req.Header.Get("Proxy-Authorization") + "</html>"
			fmt.Fprintf(c, "HTTP/1.1 403 Forbidden\r\nContent-Length: %d\r\n\r\n%s", len(page), page)
		}
	})
}

func TestErrorsNameTheProxy(t *testing.T) {
	t.Parallel()
	const login = "ann:hunter2"
	refusing := "=http://" + login + "@" + startRefusingProxy(t)
	silent := "=http://" + login + "@" + startListener(t, func(c net.Conn) { _, _ = bufio.NewReader(c).ReadString(0) })
	dead := "=" + login + "@" + clitest.DeadEndpoint

	for _, tt := range []struct{ args, env string }{
		{"locks", "HTTPS_PROXY" + refusing},
		{"locks", "https_proxy" + silent},
		{"locks", "HTTPS_PROXY" + dead},
		{"locks --endpoints https://" + farMember + ":2379", "HTTPS_PROXY" + refusing},
		{"locks --user ann --endpoints http://" + farMember + ":2379", "HTTPS_PROXY" + refusing},
		{"lock --try x -- true", "HTTPS_PROXY" + silent},
		{"once x --every 1h -- true", "HTTPS_PROXY" + silent},
		{"status", "HTTPS_PROXY" + refusing},
		{"status", "HTTPS_PROXY" + dead},
		{"alarm list", "HTTPS_PROXY" + refusing},
		{"snapshot save file", "HTTPS_PROXY" + refusing},
	} {
		variable, _, _ := strings.Cut(tt.env, "=")
		t.Run(tt.args, func(t *testing.T) {
			t.Parallel()
			out := failWithEnv(t, tt.args, tt.env, "FENCELOCK_CLIENT_PASSWORD="+passwordFor(tt.args))

			// One of the lines is the error that the Go client has returned.
			for line := range strings.Lines(out) {
				if !strings.Contains(line, variable) || !strings.Contains(line, "add "+farMember+" to NO_PROXY") {
					t.Errorf("got the line %q, want %s and what to add to NO_PROXY", line, variable)
				}
			}
			for _, wrong := range []string{"hunter2", base64.StdEncoding.EncodeToString([]byte(login)), "is listening"} {
				if strings.Contains(out, wrong) {
					t.Errorf("got %q, want no %q", out, wrong)
				}
			}
		})
	}
}

// passwordFor returns a password only for a command line that logs in.
func passwordFor(args string) string {
	if strings.Contains(args, "--user") {
		return "secret"
	}
	return ""
}

func TestErrorsDoNotBlameAProxyThatIsBypassed(t *testing.T) {
	t.Parallel()
	proxy := "HTTPS_PROXY=" + startListener(t, func(net.Conn) { t.Error("got a connection to the proxy, want none") })

	for name, env := range map[string][]string{
		"NO_PROXY":   {proxy, "NO_PROXY=" + farMember},
		"no_proxy":   {proxy, "no_proxy=*"},
		"HTTP_PROXY": {strings.Replace(proxy, "HTTPS", "HTTP", 1)},
		"loopback":   {proxy, "FENCELOCK_CLIENT_ENDPOINTS=" + clitest.DeadEndpoint},
		"first only": {proxy, "FENCELOCK_CLIENT_ENDPOINTS=" + clitest.DeadEndpoint + "," + farMember + ":2379"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if out := failWithEnv(t, "locks", env...); strings.Contains(strings.ToLower(out), "proxy") {
				t.Errorf("got %q, want no mention of a proxy", out)
			}
		})
	}
}
