//go:build !(darwin || dragonfly || freebsd || linux)

package filefence

import "os"

func networkFileSystem(*os.File) string { return "" }
