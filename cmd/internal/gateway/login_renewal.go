package gateway

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/cmd/internal/auth"
	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wait"
)

// minRenewalPause is the minimum interval between the logins of a long-running request.
const minRenewalPause = 100 * time.Millisecond

// loggedIn is the context of a request with a password. A waiter or a stream may outlast a JWT, so
// the token in it is replaced before it expires.
type loggedIn struct {
	context.Context // the request's context
	logins          *logins
	user, password  string                          // the credentials as the caller sent them
	current         atomic.Pointer[context.Context] // the latest context returned by withCaller
}

// keepLoggedIn is like withCaller, but logs the caller in again halfway through each token's lifetime, until stop is called.
func (l *logins) keepLoggedIn(ctx context.Context, who caller, user, password string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	c := &loggedIn{Context: ctx, logins: l, user: user, password: password}
	first := withCaller(ctx, who)
	c.current.Store(&first)

	// Nothing waits for the timer's goroutine, which may be sharing the login of another request.
	timer := time.AfterFunc(c.renewalPause(), c.keepRenewing)
	return c, func() {
		timer.Stop()
		cancel()
	}
}

// Value implements [context.Context].
func (c *loggedIn) Value(key any) any {
	if key == (auth.LoginKey{}) {
		return c
	}
	return (*c.current.Load()).Value(key)
}

// renewalPause returns how long the current token stays in use.
func (c *loggedIn) renewalPause() time.Duration {
	return max(conn.TokenLifetime(callerOf(c).token)/2, minRenewalPause)
}

// keepRenewing replaces the token now, and keeps doing so until the request ends or its password is refused.
func (c *loggedIn) keepRenewing() {
	for !errors.Is(c.renew(), rpctypes.ErrAuthFailed) {
		if !wait.Sleep(c.Context, c.renewalPause()) {
			return
		}
	}
}

// renew logs the caller in again. If the login fails, the current token stays in use.
func (c *loggedIn) renew() (err error) {
	ctx, cancel := context.WithTimeout(c.Context, loginTimeout)
	defer cancel()

	who := callerOf(c)
	if who.token, err = c.logins.token(ctx, who.address, c.user, c.password); err != nil {
		return err
	}

	renewed := withCaller(c.Context, who)
	c.current.Store(&renewed)
	return nil
}

// Repeat implements [auth.Login].
func (c *loggedIn) Repeat() error {
	c.logins.expire(c.user, c.password)
	return c.renew()
}

// loginEnded tries the request's password or JWT again. It returns the error if the login is now refused, and otherwise nil.
func loginEnded(ctx context.Context) error {
	c, ok := ctx.Value(auth.LoginKey{}).(*loggedIn)
	if !ok {
		return nil
	}

	if err := c.Repeat(); errors.Is(err, rpctypes.ErrAuthFailed) {
		return err
	}
	return nil
}
