//go:build darwin || dragonfly || freebsd

package filefence

import (
	"os"
	"syscall"
)

// networkFileSystem returns the name of dir's file system if it is known to be shared between machines, or else "".
func networkFileSystem(dir *os.File) string {
	var stats syscall.Statfs_t
	if syscall.Fstatfs(int(dir.Fd()), &stats) != nil {
		return ""
	}

	var kind []byte
	for _, c := range stats.Fstypename {
		if c == 0 {
			break
		}
		kind = append(kind, byte(c))
	}
	switch name := string(kind); name {
	case "nfs", "smbfs", "afpfs", "webdav":
		return name
	}
	return ""
}
