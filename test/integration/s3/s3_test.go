//go:build release

package s3

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awss3 "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/pelletier/go-toml/v2"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/test/internal/tools"
)

func TestConformance(t *testing.T) {
	for name, client := range clients {
		t.Run(name, func(t *testing.T) {
			folder := t.TempDir()
			server := startServer(t, versitygw, folder)
			s3test.Run(t, func(t testing.TB) s3fence.Bucket { return client(t, server, newBucket(t, folder), 1) })
		})
	}
}

// Without concurrent puts, both versions refuse a put whose condition fails.
func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		program func() (string, error)
		servers int
		want    error
	}{
		"1.8":              {versitygw, 1, nil},
		"1.8, two servers": {versitygw, 2, nil},
		"1.7":              {versitygw17, 1, s3fence.ErrUnsafeStore},
		"1.7, two servers": {versitygw17, 2, s3fence.ErrUnsafeStore},
	} {
		t.Run(name, func(t *testing.T) {
			folder := t.TempDir()
			bucket := newBucket(t, folder)
			var endpoints []s3fence.Store
			for range c.servers {
				endpoints = append(endpoints, clients["minio-go"](t, startServer(t, c.program, folder), bucket, 1))
			}

			if err := s3fence.Check(t.Context(), "probe", endpoints...); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

const guard, key = "backups/db", "db/latest"

var errCut = errors.New("the connection was cut")

// faultyTransport is a transport that hands the next put of the object to onPut, and passes all other requests on.
type faultyTransport struct {
	http.RoundTripper
	onPut func(*http.Request) (*http.Response, error)
}

func (c *faultyTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if on := c.onPut; on != nil && r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, key) {
		c.onPut = nil
		return on(r)
	}
	return c.RoundTripper.RoundTrip(r)
}

// forEachSDK runs a test with each SDK's defaults, including its retries.
func forEachSDK(t *testing.T, test func(t *testing.T, c *faultyTransport, o *s3fence.Object)) {
	folder := t.TempDir()
	server := startServer(t, versitygw, folder)
	for name, client := range clients {
		t.Run(name, func(t *testing.T) {
			c := &faultyTransport{RoundTripper: server}
			test(t, c, newObject(t, client(t, c, newBucket(t, folder), 0)))
		})
	}
}

func newObject(t *testing.T, store s3fence.Store) *s3fence.Object {
	t.Helper()
	o, err := s3fence.New(s3fence.Config{Store: store, Key: key, Guard: guard})
	require.NoError(t, err)
	return o
}

func write(t *testing.T, o *s3fence.Object, text string) {
	t.Helper()
	if err := o.Write(t.Context(), fencing.Sequencer{Lock: guard, Token: 1}, []byte(text)); err != nil {
		t.Errorf("write %q: %v", text, err)
	}
}

func wantContent(t *testing.T, o *s3fence.Object, text string) {
	t.Helper()
	if got, err := o.Read(t.Context(), fencing.Sequencer{Lock: guard, Token: 1}); err != nil || string(got) != text {
		t.Errorf("got %q, %v; want %q", got, err, text)
	}
}

// The put was applied, and the client that retries it gets 412.
func TestLostAnswer(t *testing.T) {
	forEachSDK(t, func(t *testing.T, c *faultyTransport, o *s3fence.Object) {
		write(t, o, "a")

		c.onPut = func(r *http.Request) (*http.Response, error) {
			answer, err := c.RoundTripper.RoundTrip(r)
			if err != nil || answer.StatusCode != http.StatusOK {
				t.Errorf("the put itself: %v, %v", answer, err)
				return answer, err
			}
			answer.Body.Close()
			return nil, errCut
		}

		write(t, o, "b")
		wantContent(t, o, "b")
	})
}

// A delayed put arrives after the object has returned to its earlier contents.
func TestLateDuplicate(t *testing.T) {
	forEachSDK(t, func(t *testing.T, c *faultyTransport, o *s3fence.Object) {
		write(t, o, "a")

		var kept *http.Request
		c.onPut = func(r *http.Request) (*http.Response, error) {
			body, err := io.ReadAll(r.Body)
			kept = r.Clone(t.Context())
			kept.Body = io.NopCloser(bytes.NewReader(body))
			return nil, errors.Join(errCut, err)
		}
		write(t, o, "b")
		write(t, o, "a")

		answer, err := c.RoundTripper.RoundTrip(kept)
		require.NoError(t, err)
		answer.Body.Close()
		if answer.StatusCode != http.StatusPreconditionFailed {
			t.Errorf("the late put got %s, want 412", answer.Status)
		}
		wantContent(t, o, "a")
	})
}

// Readers unaware of the fence work as docs/guides/fencing.md says. s3fence tests JSON and YAML.
func TestReadersOutsideTheFence(t *testing.T) {
	bucket := &s3test.Bucket{}
	o := newObject(t, bucket)
	stored := func(text string) []byte {
		write(t, o, text)
		object, _, err := bucket.Get(t.Context(), key)
		require.NoError(t, err)
		return object
	}

	var config struct{ Name string }
	if err := toml.Unmarshal(stored("name = 'a'"), &config); err != nil || config.Name != "a" {
		t.Errorf("TOML: got %+v, %v", config, err)
	}

	sh := exec.CommandContext(t.Context(), "sh", "-c", `read -r name; printf %s "$name"`)
	sh.Stdin = bytes.NewReader(stored("db/1234.dump"))
	if got, err := sh.Output(); err != nil || string(got) != "db/1234.dump" {
		t.Errorf("read -r: got %q, %v", got, err)
	}
}

const (
	user, password = "user", "password"
	region         = "us-east-1"
	endpoint       = "gateway.test" // not a real address: the transport dials the socket
)

// These functions build two versions of the server. The first time, each takes a minute or more.
var (
	versitygw   = gatewayProgram("1.8.0")
	versitygw17 = gatewayProgram("1.7.0")
)

func gatewayProgram(version string) func() (string, error) {
	return tools.Program{Package: "github.com/versity/versitygw/cmd/versitygw", Module: "github.com/versity/versitygw@v" + version}.Build
}

// startServer runs a server until the test ends. Several servers may share a folder. The returned
// transport dials the server's socket, which is in a separate directory.
func startServer(t testing.TB, program func() (string, error), folder string) http.RoundTripper {
	t.Helper()
	path, err := program()
	require.NoError(t, err)
	run, err := os.MkdirTemp("", "s3") // t.TempDir can be too long for a socket path
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(run) })
	socket := filepath.Join(run, "socket")

	cmd := exec.Command(path, "--quiet", "--keep-alive", "--port", socket, "posix", folder)
	cmd.Env = append(os.Environ(), "ROOT_ACCESS_KEY="+user, "ROOT_SECRET_KEY="+password)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	ended := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // the kernel treats this thread's exit as the death of the test
		ended <- cmd.Run()
	}()

	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	tick := time.Tick(20 * time.Millisecond)
	for {
		if conn, err := dial(t.Context(), "", ""); err == nil {
			conn.Close()
			break
		}
		select {
		case err := <-ended:
			t.Fatalf("%s ended: %v", cmd, err)
		case <-t.Context().Done():
			t.Fatal(context.Cause(t.Context()))
		case <-tick:
		}
	}

	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-ended
	})
	return &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 100}
}

// clients has a bucket opener per SDK. attempts, if set, overrides the default retries.
var clients = map[string]func(t testing.TB, server http.RoundTripper, bucket string, attempts int) s3fence.Bucket{
	"aws-sdk-go-v2": func(_ testing.TB, server http.RoundTripper, bucket string, attempts int) s3fence.Bucket {
		return viaAWS{bucket: bucket, Client: awss3.New(awss3.Options{
			BaseEndpoint:     aws.String("http://" + endpoint),
			UsePathStyle:     true,
			Region:           region,
			RetryMaxAttempts: attempts,
			HTTPClient:       &http.Client{Transport: server},
			Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
				return aws.Credentials{AccessKeyID: user, SecretAccessKey: password}, nil
			}),
		})}
	},
	"minio-go": func(t testing.TB, server http.RoundTripper, bucket string, attempts int) s3fence.Bucket {
		client, err := minio.New(endpoint, &minio.Options{
			Creds:      credentials.NewStaticV4(user, password, ""),
			Region:     region,
			Transport:  server,
			MaxRetries: attempts,
		})
		require.NoError(t, err)
		return viaMinIO{client, bucket}
	},
}

// newBucket creates an empty directory, which the server treats as a bucket.
func newBucket(t testing.TB, folder string) (name string) {
	t.Helper()
	path, err := os.MkdirTemp(folder, "bucket")
	require.NoError(t, err)
	return filepath.Base(path)
}
