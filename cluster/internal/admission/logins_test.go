package admission

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
)

const hashTime = 60 * time.Millisecond

// passwords stands for a member with one slot in each queue. Every user has the same password.
type passwords struct {
	*logins
	t        *testing.T
	right    atomic.Value // string
	revision atomic.Uint64
	checks   atomic.Int64
}

func newPasswords(t *testing.T) *passwords {
	p := &passwords{t: t}
	p.logins = newLogins(10, p.revision.Load)
	p.returning, p.unknown = newFairQueue(1), newFairQueue(1)
	p.guesses.SetLimit(rate.Every(guessInterval))
	p.set("secret")
	return p
}

func (p *passwords) set(password string) {
	p.right.Store(password)
	p.revision.Add(1)
}

func (p *passwords) logIn(ctx context.Context, attempt login) error {
	attempt.stamp = p.right.Load().(string)
	return p.try(ctx, attempt, func() error {
		p.checks.Add(1)
		time.Sleep(hashTime)
		if attempt.password != p.right.Load() {
			return rpctypes.ErrGRPCAuthFailed
		}
		return nil
	})
}

// flood has n callers log in again and again, until the returned function is called.
func (p *passwords) flood(n int, attempt func(caller, try int) login) (stop func()) {
	ctx, cancel := context.WithCancel(p.t.Context())
	var callers sync.WaitGroup
	for caller := range n {
		callers.Go(func() {
			for try := 0; ctx.Err() == nil; try++ {
				if errors.Is(p.logIn(ctx, attempt(caller, try)), errQueueFull) {
					time.Sleep(time.Second)
				}
			}
		})
	}
	time.Sleep(5 * time.Second)
	return func() {
		cancel()
		callers.Wait()
	}
}

func (p *passwords) wantWithin(limit time.Duration, what string, attempt login) {
	p.t.Helper()
	began := time.Now()
	if err := p.logIn(p.t.Context(), attempt); err != nil || time.Since(began) > limit {
		p.t.Errorf("%s: got %v after %v, want a login within %v", what, err, time.Since(began), limit)
	}
}

func from(host string, port int) origin {
	address := fmt.Sprintf("%s:%d", host, port)
	return origin{network: networkOf(address), connection: address}
}

// The guesser has the victim's address and user name, and more connections than the queue has room.
func TestGuessesKeepNobodyOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		holder := login{from: from("[2001:db8::1]", 1), user: "ann", password: "secret"}
		p.wantWithin(hashTime, "the first login", holder)
		defer p.flood(2*maxWaiting, func(caller, try int) login {
			return login{from: from("[2001:db8::2]", 2+caller), user: "ann", password: fmt.Sprint(caller, "/", try)}
		})()
		if got := p.checks.Load(); got > 25 {
			t.Errorf("got %d checks in 5 s, want at most 25", got)
		}

		p.revision.Add(1) // somebody is granted a role
		p.wantWithin(hashTime, "the holder", holder)
		const twoTurns = 2*guessInterval + 2*hashTime
		p.wantWithin(twoTurns, "another user", login{from: holder.from, user: "bob", password: "secret"})
		p.wantWithin(twoTurns, "another host", login{from: from("192.0.2.1", 1), user: "ann", password: "secret"})
		p.logins.right.Clear()
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if p.logIn(impatient, holder) != nil {
			p.wantWithin(twoTurns, "the holder's second attempt at another member", holder)
		}
		p.logins.right.Clear()
		holder.renewal = true
		p.wantWithin(hashTime, "the holder, logged in at another member", holder)
	})
}

func TestOldPasswordDoesNotKeepTheNewOneOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		old := login{from: from("192.0.2.1", 1), user: "ann", password: "secret"}
		p.wantWithin(hashTime, "the first login", old)
		p.set("new")
		stop := p.flood(200, func(caller, _ int) login {
			return login{from: from("192.0.2.1", 2+caller), user: "ann", password: "secret"}
		})
		p.wantWithin(hashTime, "the new password", login{from: old.from, user: "ann", password: "new"})
		stop()
		if got := p.checks.Load(); got != 3 {
			t.Errorf("got %d checks, want 3: the first login, the old password once, and the new one", got)
		}
		p.set("secret")
		p.wantWithin(hashTime, "a password that was wrong before it was set", old)
	})
}

func TestStuckLoginFreesItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		leaderIsBack := make(chan struct{})
		defer close(leaderIsBack)
		go p.try(t.Context(), login{user: "bob"}, func() error {
			<-leaderIsBack
			return nil
		})
		synctest.Wait()
		p.wantWithin(p.slotTimeout+hashTime, "the next login", login{user: "ann", password: "secret"})
	})
}

func TestFleetCostsOneCheckForEachUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		client := func(i int) login {
			return login{from: from(fmt.Sprintf("10.0.%d.%d", i/250, i%250), 1), user: fmt.Sprint("user", i%10), password: "secret"}
		}
		for range 2 {
			for i := range 5000 {
				p.wantWithin(hashTime, "a client", client(i))
			}
			p.revision.Add(1) // somebody is granted a role
		}
		if got := p.checks.Load(); got != 10 {
			t.Errorf("got %d checks, want 10", got)
		}
		p.set("new")
		if err := p.logIn(t.Context(), client(0)); !errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
			t.Errorf("the old password: got %v, want it refused", err)
		}
	})
}

func TestGuessesOfALoggedInCallerAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		holder := login{from: from("192.0.2.1", 1), user: "ann", password: "secret"}
		p.wantWithin(hashTime, "the first login", holder)
		defer p.flood(100, func(caller, try int) login {
			return login{from: from("192.0.2.1", 2+caller), user: "ann", password: fmt.Sprint(caller, "/", try), renewal: true}
		})()
		if got := p.checks.Load(); got > 26 {
			t.Errorf("got %d checks in 5 s, want at most 26", got)
		}
		holder.from, holder.renewal = from("192.0.2.2", 1), true
		p.wantWithin(hashTime, "the holder, from another address", holder)
	})
}
