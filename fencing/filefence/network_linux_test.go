package filefence

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/test/require"
)

func TestNetworkFileSystemsAreRefused(t *testing.T) {
	for magic, name := range map[uint32]string{
		unix.NFS_SUPER_MAGIC: "NFS", unix.CIFS_SUPER_MAGIC: "SMB", unix.SMB2_SUPER_MAGIC: "SMB",
		unix.CEPH_SUPER_MAGIC: "CephFS", unix.AFS_FS_MAGIC: "AFS",
	} {
		dir := t.TempDir()
		f := require.Must(New(Config{Path: filepath.Join(dir, "report")}))(t)
		f.network = func(*os.File) string { return networkType(magic) }

		seq := fencing.Sequencer{Lock: "report", Token: 1}
		_, read := f.Read(t.Context(), seq)
		for _, err := range []error{read, f.Write(t.Context(), seq, nil), f.Delete(t.Context(), seq)} {
			if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), name) || !strings.Contains(err.Error(), "local disk") {
				t.Errorf("got %v, want errors.ErrUnsupported, %s and what to do", err, name)
			}
		}
		if left := require.Must(os.ReadDir(dir))(t); len(left) > 0 {
			t.Errorf("on %s: got the files %v, want none", name, left)
		}
	}
}

func TestOtherFileSystemsPass(t *testing.T) {
	for _, magic := range []uint32{unix.OVERLAYFS_SUPER_MAGIC, unix.EXT4_SUPER_MAGIC, unix.TMPFS_MAGIC, unix.V9FS_MAGIC, 0x12345678} {
		if got := networkType(magic); got != "" {
			t.Errorf("type %#x: got %q, want it to pass", magic, got)
		}
	}
}

func TestFUSEIsToldApartByItsSubtype(t *testing.T) {
	const mounts = `4 1 0:40 / /far rw,nosuid shared:7 - fuse.sshfs ann@far:/ rw
41 1 0:41 / /near\040-\040fuse.sshfs rw - fuse.fuse-overlayfs fuse-overlayfs rw
42 1 0:42 / /data rw - fuse.glusterfs far:/data rw
`
	for id, want := range map[string]string{"4": "sshfs", "41": "", "42": "glusterfs", "1": "", "": ""} {
		if got := networkFUSE("pos:\t0\nmnt_id:\t"+id+"\nino:\t1\n", mounts); got != want {
			t.Errorf("mount %q: got %q, want %q", id, got, want)
		}
	}
}
