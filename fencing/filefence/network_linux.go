package filefence

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// fuseMagic is the type that statfs(2) reports for every FUSE file system, local or not.
const fuseMagic = 0x65735546

// networkFileSystem returns the name of dir's file system if it is known to be shared between machines, or else "".
func networkFileSystem(dir *os.File) string {
	var stats syscall.Statfs_t
	if syscall.Fstatfs(int(dir.Fd()), &stats) != nil {
		return ""
	}
	if magic := uint32(stats.Type); magic != fuseMagic {
		return networkType(magic)
	}

	// Without /proc, the type stays unknown.
	file, _ := os.ReadFile(fmt.Sprintf("/proc/self/fdinfo/%d", dir.Fd()))
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	return networkFUSE(string(file), string(mounts))
}

// networkType names a type of statfs(2). 9P is left out, because gVisor and WSL report it for local disks.
func networkType(magic uint32) string {
	switch magic {
	case 0x6969:
		return "NFS"
	case 0x517b, 0xff534d42, 0xfe534d42:
		return "SMB"
	case 0x5346414f, 0x6b414653:
		return "AFS"
	case 0x00c36400:
		return "CephFS"
	case 0x73757245:
		return "Coda"
	case 0x564c:
		return "NCP"
	case 0x0bd00bd0:
		return "Lustre"
	case 0x47504653:
		return "GPFS"
	case 0x19830326:
		return "BeeGFS"
	case 0xaad7aaea:
		return "PanFS"
	case 0x01161970:
		return "GFS2"
	case 0x7461636f:
		return "OCFS2"
	}
	return ""
}

// networkFUSE names the FUSE file system of an open file, given its fdinfo and the mountinfo of proc(5).
func networkFUSE(fdinfo, mountinfo string) string {
	_, id, _ := strings.Cut(fdinfo, "mnt_id:\t")
	id, _, _ = strings.Cut(id, "\n")

	_, mount, _ := strings.Cut("\n"+mountinfo, "\n"+id+" ")
	_, kind, _ := strings.Cut(mount, " - ")
	kind, _, _ = strings.Cut(kind, " ")
	switch name := strings.TrimPrefix(kind, "fuse."); name {
	case "sshfs", "glusterfs", "ceph-fuse", "juicefs", "s3fs", "gcsfuse", "rclone":
		return name
	}
	return ""
}
