package core

import (
	"context"
	"errors"
	"fmt"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/internal/engine/conn"
)

// Stop cancels all calls and goroutines, refuses new ones, and waits for them to return. It may be called more than once.
func (c *Core) Stop() {
	c.mu.Lock()
	c.stopped = true
	c.mu.Unlock()

	c.stop()
	c.work.Wait()
	c.HoldRenewer.Wait()
}

// Context returns a context that ends with Stop, for work that outlives a call.
func (c *Core) Context() context.Context { return c.ctx }

// ErrIfClosed returns nil until Stop is called.
func (c *Core) ErrIfClosed() error {
	if c.ctx.Err() != nil {
		return fmt.Errorf("client: %w", ErrClosed)
	}
	return nil
}

// enter makes Stop wait until leave is called.
func (c *Core) enter() (leave func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		return nil, fmt.Errorf("client: %w", ErrClosed)
	}
	c.work.Add(1)
	return c.work.Done, nil
}

// Background runs f in a goroutine that Stop waits for. After Stop, it does nothing.
func (c *Core) Background(f func()) {
	if leave, err := c.enter(); err == nil {
		go func() {
			defer leave()
			f()
		}()
	}
}

// CleanUp calls f in the background, with the caller's login and a fresh request timeout. Stop waits for f.
func (c *Core) CleanUp(ctx context.Context, f func(context.Context)) {
	c.Background(func() {
		ctx, cancel := c.Conn.WithTimeout(context.WithoutCancel(ctx))
		defer cancel()
		f(ctx)
	})
}

// WhileOpen runs a caller's request. Stop cancels it and waits for it.
func (c *Core) WhileOpen(ctx context.Context, request func(context.Context) error) error {
	leave, err := c.enter()
	if err != nil {
		return err
	}
	defer leave()

	ctx, cancel := WithCancelOn(ctx, c.ctx)
	defer cancel()
	return c.OrClosed(request(ctx))
}

// WhileOpen is [Core.WhileOpen] for a request with a result.
func WhileOpen[T any](ctx context.Context, c *Core, request func(context.Context) (T, error)) (result T, err error) {
	err = c.WhileOpen(ctx, func(ctx context.Context) (err error) {
		result, err = request(ctx)
		return err
	})
	return result, err
}

// Call is [conn.Call] for a caller's request.
func Call[T any](ctx context.Context, c *Core, op string, send func(context.Context) (T, error)) (T, error) {
	return WhileOpen(ctx, c, func(ctx context.Context) (T, error) { return conn.Call(ctx, c.Conn, op, send) })
}

// OrClosed returns ErrClosed in place of err if the client has been closed, since that is
// probably why the request failed.
func (c *Core) OrClosed(err error) error {
	switch {
	case err == nil || c.ctx.Err() == nil:
		return err
	case errors.Is(err, fencing.ErrUncertain):
		return fmt.Errorf("client: %w: %w", ErrClosed, err)
	}
	return fmt.Errorf("client: %w (%v)", ErrClosed, err)
}

// WithCancelOn returns a child of ctx that is also canceled when end is done.
func WithCancelOn(ctx, end context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(end, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
