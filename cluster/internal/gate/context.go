package gate

import (
	"context"
	"sync"
)

// withCancelOn returns a child of ctx that is also canceled when outer ends. The caller must call done when the request
// has finished.
func withCancelOn(ctx, outer context.Context) (_ context.Context, done func()) {
	if reusable, ok := ctx.(*reusableContext); ok {
		return reusable.withCancelOn(outer), func() {}
	}

	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(outer, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// ReusableContext marks a context that many requests use, such as that of a stream of transactions. The gate normally
// derives a cancelable context for each request. From a marked context it derives only one, and reuses it for all of
// them. That context is not canceled when a request is answered, so the caller must eventually cancel ctx.
func ReusableContext(ctx context.Context) context.Context { return &reusableContext{Context: ctx} }

// reusableContext caches the child that withCancelOn derived from it last, and reuses it as long as outer stays the same.
type reusableContext struct {
	context.Context

	mu    sync.Mutex
	outer context.Context
	child *reusableContext // ends with outer, too
}

func (s *reusableContext) withCancelOn(outer context.Context) *reusableContext {
	s.mu.Lock()
	defer s.mu.Unlock()
	// The gate replaces an outer context only when it has canceled the previous one, or is about to. That cancels the
	// old child too, so it needs no cleanup here.
	if s.outer != outer {
		ctx, cancel := context.WithCancel(s.Context)
		stop := context.AfterFunc(outer, cancel)
		context.AfterFunc(ctx, func() { stop() })
		s.outer, s.child = outer, &reusableContext{Context: ctx}
	}
	return s.child
}
