//go:build long && unix

package gateway_test

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// nginxConfig sets only file paths, the two addresses, and the header that docs/guides/http.md asks for.
const nginxConfig = `daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
	access_log off;
	client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
	upstream members { server %s; }
	server {
		listen 127.0.0.1:%d;
		location / { proxy_pass http://members; proxy_set_header Host $host; }
	}
}`

// By default, nginx buffers a response until it has several kilobytes.
func TestEventsPassThroughNginx(t *testing.T) {
	skip.UnlessLinux(t, "nginx in /usr/sbin")
	nginx, err := exec.LookPath("/usr/sbin/nginx")
	if err != nil {
		skip.Test(t, "nginx is not installed: apt-get install nginx-light")
	}

	a := startAPIInMember(t, startMember(t))
	dir := t.TempDir()
	listen, err := port.Free()
	require.NoError(t, err)
	config := fmt.Appendf(nil, nginxConfig, strings.TrimPrefix(a.url, "http://"), listen)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), config, 0o600))

	ctx, cancel := context.WithTimeout(t.Context(), require.Timeout)
	defer cancel()
	proxy := exec.CommandContext(ctx, nginx, "-p", dir, "-c", "nginx.conf")
	proxy.Stderr = t.Output()
	require.NoError(t, proxy.Start())
	t.Cleanup(func() { _ = proxy.Wait() }) // it has been killed

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/v1/events", listen), nil)
	require.NoError(t, err)
	var resp *http.Response
	require.Eventually(t, require.Timeout, 20*time.Millisecond, "a response from nginx", func() bool {
		resp, err = http.DefaultClient.Do(req)
		return err == nil
	})
	defer resp.Body.Close()

	events := stream{t, bufio.NewScanner(resp.Body)}
	events.awaitLine(`"kind":"progress"`)
	a.take("a", "ttl=60")
	events.awaitLine(`"kind":"acquired","lock":"a"`)
}
