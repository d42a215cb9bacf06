package filefence

import (
	"errors"
	"os"
	"syscall"
	"unsafe"
)

// aclAttribute is the extended attribute that holds a file's ACL, as a C string.
const aclAttribute = "system.posix_acl_access\x00"

// getACL returns the ACL of f, or nothing if f has none or its file system has no ACLs.
func getACL(f *os.File) ([]byte, error) {
	for size := 256; ; size *= 16 { // Linux limits an attribute to 64 KiB
		acl := make([]byte, size)
		n, err := callWithACL(syscall.SYS_FGETXATTR, f, acl)
		switch {
		case err == nil:
			return acl[:n], nil
		case errors.Is(err, syscall.ENODATA), errors.Is(err, errors.ErrUnsupported):
			return nil, nil
		case !errors.Is(err, syscall.ERANGE), size >= 64<<10:
			return nil, err
		}
	}
}

func setACL(f *os.File, acl []byte) error {
	_, err := callWithACL(syscall.SYS_FSETXATTR, f, acl)
	return err
}

// callWithACL calls fgetxattr(2) or fsetxattr(2). Package syscall has only the variants that take a path, and follow links.
func callWithACL(call uintptr, f *os.File, acl []byte) (int, error) {
	name := []byte(aclAttribute)
	for {
		n, _, errno := syscall.Syscall6(call, f.Fd(),
			uintptr(unsafe.Pointer(&name[0])), uintptr(unsafe.Pointer(&acl[0])), uintptr(len(acl)), 0, 0)
		if errno == 0 {
			return int(n), nil
		}
		if errno != syscall.EINTR {
			return 0, errno
		}
	}
}
