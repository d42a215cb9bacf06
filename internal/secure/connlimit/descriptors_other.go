//go:build !unix

package connlimit

// descriptors returns the limit of the systemd unit, for a system that has none of its own.
func descriptors() int { return 65536 }
