//go:build release

package dist

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// system is a way to start one of the shipped binaries on this machine. There is none for macOS.
type system struct {
	name    string
	install func(*project, *testing.T) // makes that binary the project's "fencelock"
	unix    bool                       // it can run the demo, and commands under a lock
}

var systems = []system{
	{name: "native", install: func(*project, *testing.T) {}, unix: true},
	{name: "linux-arm64", install: (*project).useQEMU, unix: true},
	{name: "windows-amd64", install: (*project).useWine},
}

// useQEMU runs the binary for linux/arm64. The QEMU of Debian 12 would not do, because it refuses PR_SET_CHILD_SUBREAPER.
//
// fencelock starts copies of itself, so the kernel has to know the emulator. Since Linux 6.7, a user namespace can have its
// own binfmt_misc, which leaves the machine's settings alone. The rule matches an ELF header's type and machine.
func (p *project) useQEMU(t *testing.T) {
	qemu, _ := filepath.Glob("/opt/fencelock-test/qemu-*/bin/qemu-execve-aarch64")
	if len(qemu) == 0 {
		skip.Test(t, "no QEMU: run test/setup.sh --release")
	}
	if out, err := p.command(t, "unshare --map-root-user --mount mount -t binfmt_misc none .").CombinedOutput(); err != nil {
		skip.Test(t, "QEMU needs Linux 6.7 or newer, with user namespaces: %s", out)
	}

	p.env = append(p.env, `BINFMT_RULE=:arm64:M:16:\x02\x00\xb7\x00::`+qemu[0]+":")
	p.emulate(t, "linux-arm64", `unshare --map-root-user --mount sh -ec '
		mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
		printf %s "$BINFMT_RULE" >/proc/sys/fs/binfmt_misc/register
		exec "$0" "$@"'`)
}

// useWine runs the binary for windows/amd64, in an installation of Wine that ends with the test.
// A member with TLS cannot be tested there, because Wine has no Unix sockets.
func (p *project) useWine(t *testing.T) {
	const wine, server, linker = "/usr/lib/wine/wine64", "/usr/lib/wine/wineserver64", "x86_64-w64-mingw32-ld"
	for _, program := range []string{wine, linker} {
		if _, err := exec.LookPath(program); err != nil {
			skip.Test(t, "no %s: run test/setup.sh --release", program)
		}
	}
	p.emulate(t, "windows-amd64.exe", wine)

	// The overrides keep Wine from downloading .NET and a browser, and from adding to the user's menus.
	p.env = append(p.env, "WINEPREFIX="+t.TempDir(), "TMPDIR="+t.TempDir(), "WINEDEBUG=-all",
		"WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe=")
	t.Cleanup(func() {
		stop := exec.Command("sh", "-c", server+" --kill; "+server+" --wait")
		stop.Env = append(stop.Environ(), p.env...)
		require.NoError(t, stop.Run())
	})

	// Wine's services keep the output of the command that starts them, so that must not be a pipe.
	p.run(t, "{ "+server+" --persistent && "+wine+" wineboot --init; } >wine.log 2>&1 || { cat wine.log; exit 1; }")

	// Go needs ProcessPrng, which Wine 8 lacks. This library forwards it to RtlGenRandom, which takes the same arguments.
	p.write(t, "random.def", "LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
	p.run(t, linker+` --shared --entry 0 -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" random.def`)
}

// emulate replaces the project's "fencelock" with a script that passes the binary with this suffix to an emulator.
func (p *project) emulate(t *testing.T, suffix, emulator string) {
	t.Helper()
	binary := `"$DIST/fencelock-$VERSION-` + suffix + `"`
	if p.command(t, "test -f "+binary).Run() != nil {
		skip.Test(t, "dist/ has no binary for %s: run make dist", suffix)
	}

	bin := t.TempDir()
	script := "#!/bin/sh\nexec " + emulator + " " + binary + ` "$@"` + "\n"
	require.NoError(t, os.WriteFile(filepath.Join(bin, "fencelock"), []byte(script), 0o700))
	p.env = append(p.env, "PATH="+bin+":"+os.Getenv("PATH"))
}
