package gate

import (
	"context"
	"sync"
)

// within returns a child of ctx that also ends with outer. The request calls done when it has ended.
func within(ctx, outer context.Context) (_ context.Context, done func()) {
	if shared, ok := ctx.(*sharedContext); ok {
		return shared.within(outer), func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(outer, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// Share marks a context that many requests have, such as that of a stream. The gate then derives its own contexts from it once,
// and not for each request. So a request's context does not end when it has been answered, and ctx must end at some time.
func Share(ctx context.Context) context.Context { return &sharedContext{Context: ctx} }

// sharedContext remembers its latest child.
type sharedContext struct {
	context.Context

	mu    sync.Mutex
	outer context.Context
	child *sharedContext // ends with outer, too
}

func (s *sharedContext) within(outer context.Context) *sharedContext {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.outer != outer { // the gate has ended the previous one, or is about to, and so its child
		ctx, cancel := context.WithCancel(s.Context)
		stop := context.AfterFunc(outer, cancel)
		context.AfterFunc(ctx, func() { stop() })
		s.outer, s.child = outer, &sharedContext{Context: ctx}
	}
	return s.child
}
