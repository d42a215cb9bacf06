//go:build !(linux || darwin) || sim

package disk

// Free does not know the free space on this system. In the simulator, no run may depend on it.
func Free(string) (bytes int64, known bool) { return 0, false }
