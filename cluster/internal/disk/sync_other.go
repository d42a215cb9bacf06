//go:build !unix

package disk

// SyncFolder does nothing, because this system cannot sync directories.
func SyncFolder(string) error { return nil }
