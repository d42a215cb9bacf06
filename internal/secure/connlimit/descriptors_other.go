//go:build !unix

package connlimit

// descriptors returns the limit that our systemd unit sets, because this system has no limit of its own.
func descriptors() int { return 65536 }
