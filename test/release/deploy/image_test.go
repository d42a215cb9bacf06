//go:build system

package deploy

import (
	"archive/tar"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// needDocker skips the test if no Docker engine answers or no client is installed.
func needDocker(t *testing.T) {
	t.Helper()
	for _, args := range [][]string{{"docker", "version"}, {"docker-compose", "version"}, {"busybox", "true"}} {
		if _, err := run(t.Context(), testTimeout, nil, args...); err != nil {
			skip.Test(t, "no containers here: %v", err)
		}
	}
}

// buildArgs are the arguments with which the Dockerfile runs go.
const buildArgs = "build -ldflags=-s -o /out/fencelock ./cmd/fencelock"

// licenses is where the image has the licenses of the code that its program links.
const licenses = "/usr/share/doc/fencelock/third-party-licenses.txt"

// publicCAs is where the Go image has the system's CAs, and the first place where a Go program looks for them.
const publicCAs = "/etc/ssl/certs/ca-certificates.crt"

// builder replaces the Go image, which is unavailable without a registry. It has a shell
// and a fake "go" that copies a binary built outside with the same arguments and sources.
const builder = `#!/bin/sh
set -eu
case "$*" in
"mod download")
	test -s go.mod && test -s go.sum ;;
"` + buildArgs + `")
	test "$CGO_ENABLED" = 0
	while read -r package; do
		ls "$package"/*.go >/dev/null || { echo "no sources of $package"; exit 1; }
	done </built/packages
	if test -e test || ls */*_test.go 2>/dev/null; then echo "more than the sources"; exit 1; fi
	mkdir /out
	cp /built/fencelock /out/fencelock ;;
"run ./deploy/licenses")
	test -s deploy/licenses/main.go
	echo "the licenses" ;;
*)
	echo "not what the test expects: go $*"
	exit 1 ;;
esac
`

// buildImage builds the Dockerfile and returns the image's name, and the path of a copy of its program.
func buildImage(t *testing.T) (name, program string) {
	t.Helper()
	suffix := fmt.Sprintf("test-%d", os.Getpid())
	program, packages := compile(t)
	base, name := "fencelock-builder:"+suffix, "fencelock:"+suffix

	// Everything built from the image inherits the label, and can be found by it.
	label := "fencelock.builder=" + suffix
	files := builderFiles(t, program, packages)
	require.NoError(t, require.ErrOf(run(t.Context(), testTimeout, files, "docker", "import", "--change=LABEL "+label, "-", base)))
	t.Cleanup(func() {
		cleanUp(t, "sh", "-c", `docker rmi --force $(docker images --all --quiet --filter=label="$0")`, label)
	})

	_, err := run(t.Context(), buildTimeout, nil, "docker", "build", "--force-rm", "--build-arg", "BUILD_IMAGE="+base, "--tag", name, top)
	require.NoError(t, err)
	t.Cleanup(func() { cleanUp(t, "docker", "rmi", "--force", name) })
	return name, program
}

// builderFiles returns the files of the builder's image as a tar archive.
func builderFiles(t *testing.T, program, packages string) []byte {
	t.Helper()
	shell, err := exec.LookPath("busybox")
	require.NoError(t, err)

	var files bytes.Buffer
	w := tar.NewWriter(&files)
	add := func(header tar.Header, content []byte) {
		header.Size = int64(len(content))
		header.Mode = 0o755
		require.NoError(t, w.WriteHeader(&header))
		require.NoError(t, require.ErrOf(w.Write(content)))
	}

	add(tar.Header{Name: "bin/busybox"}, []byte(require.File(t, shell)))
	for _, applet := range []string{"sh", "ls", "mkdir", "cp", "test"} {
		add(tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + applet, Linkname: "busybox"}, nil)
	}
	add(tar.Header{Name: "usr/local/bin/go"}, []byte(builder))
	add(tar.Header{Name: publicCAs[1:]}, []byte("the builder's CAs\n"))
	add(tar.Header{Name: "built/fencelock"}, []byte(require.File(t, program)))
	add(tar.Header{Name: "built/packages"}, []byte(packages))
	require.NoError(t, w.Close())
	return files.Bytes()
}

// compile builds the program as the Dockerfile does, and lists its source directories.
func compile(t *testing.T) (program, packages string) {
	t.Helper()
	program = filepath.Join(t.TempDir(), "fencelock")
	args := strings.Fields(strings.Replace(buildArgs, "/out/fencelock", program, 1))
	args = append([]string{"env", "CGO_ENABLED=0", "go", args[0], "-C", top}, args[1:]...)
	require.NoError(t, require.ErrOf(run(t.Context(), buildTimeout, nil, args...)))

	const module = "github.com/fencelock/fencelock/"
	list := mustRun(t, "go", "list", "-C", top, "-deps", "./cmd/fencelock")
	for line := range strings.Lines(list + "\n") {
		if folder, ours := strings.CutPrefix(line, module); ours {
			packages += folder
		}
	}
	return program, packages
}
