//go:build (linux || darwin) && !sim

package disk

import "syscall"

// Free returns how many bytes are left on the volume of path for users other than root, if that is known.
func Free(path string) (bytes int64, known bool) {
	var fs syscall.Statfs_t
	if syscall.Statfs(path, &fs) != nil || fs.Blocks == 0 { // some file systems have no size
		return 0, false
	}
	return int64(fs.Bavail) * int64(fs.Bsize), true
}
