package kv

import "errors"

// ErrMoved means that another client has written behind the fence since the revision to
// which [KV.IfFenceRevision] had bound a write. Nothing was written.
var ErrMoved = errors.New("the fence has moved")

// IfFenceRevision binds a bare handle's next write to a mod revision of the fence, as
// returned by [KV.FenceRevision] of an earlier handle with the same sequencer; 0 means
// that there is no fence. If the fence has changed since, the write returns [ErrMoved] and
// changes nothing. So at most one of all requests that a caller sends with the same revision
// is applied, no matter which handles, processes or proxies they pass through.
func (kv *KV) IfFenceRevision(revision int64) {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	kv.bare.ifRevision = &revision
}

// FenceRevision returns the fence's mod revision after a bare handle's last operation.
func (kv *KV) FenceRevision() int64 {
	kv.mu.Lock()
	defer kv.mu.Unlock()
	return kv.bare.fence
}
