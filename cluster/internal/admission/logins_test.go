package admission

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/internal/wire/keys"
)

const hashTime = 60 * time.Millisecond

// passwords simulates a member with one slot for strangers and one for logged-in callers. Every user has the same password.
type passwords struct {
	*logins
	t       *testing.T
	right   atomic.Value  // string
	changes atomic.Uint64 // of the password
	checks  atomic.Int64
}

func newPasswords(t *testing.T) *passwords {
	p := &passwords{t: t}
	p.logins = newLogins(10)
	p.slots = 1
	p.guesses.SetLimit(rate.Every(guessInterval))
	p.set("secret")
	return p
}

func (p *passwords) set(password string) {
	p.right.Store(password)
	p.changes.Add(1)
}

func (p *passwords) logIn(ctx context.Context, attempt login) error {
	attempt.passwordDigest = fmt.Sprint(p.changes.Load())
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
				_ = p.logIn(ctx, attempt(caller, try))
				time.Sleep(time.Millisecond) // the round trip
			}
		})
	}

	time.Sleep(5 * time.Second)
	return func() {
		cancel()
		callers.Wait()
	}
}

func (p *passwords) wantWithin(timeout time.Duration, what string, attempt login) {
	p.t.Helper()
	began := time.Now()
	if err := p.logIn(p.t.Context(), attempt); err != nil || time.Since(began) > timeout {
		p.t.Errorf("%s: got %v after %v, want a login within %v", what, err, time.Since(began), timeout)
	}
}

func from(host string, port int) origin {
	address := fmt.Sprintf("%s:%d", host, port)
	return origin{network: networkOf(address), caller: address}
}

// The guesser has the victim's address and user name, and many connections.
func TestGuessesKeepNobodyOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		holder := login{from: from("[2001:db8::1]", 1), user: "ann", password: "secret"}
		p.wantWithin(hashTime, "the first login", holder)

		defer p.flood(2000, func(caller, try int) login {
			return login{from: from("[2001:db8::2]", 2+caller), user: "ann", password: fmt.Sprint(caller, "/", try)}
		})()
		if got := p.checks.Load(); got > 25 {
			t.Errorf("got %d checks in 5 s, want at most 25", got)
		}

		p.wantWithin(0, "the holder", holder)
		const oneTurn = guessInterval + hashTime
		p.wantWithin(oneTurn, "another user", login{from: holder.from, user: "bob", password: "secret"})
		p.wantWithin(oneTurn, "another host", login{from: from("192.0.2.1", 1), user: "ann", password: "secret"})

		p.verdicts.Clear()
		p.returning.Clear()
		holder.renewal = true
		p.wantWithin(hashTime, "the holder, logged in at another member", holder)

		p.verdicts.Clear()
		p.returning.Clear()
		holder.renewal, holder.lease = false, 7
		p.wantWithin(hashTime, "the holder, with only its lease", holder)
	})
}

// A lease is no way around the limit on wrong passwords.
func TestGuessesWithALeaseAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		defer p.flood(100, func(caller, try int) login {
			return login{from: from("192.0.2.1", 1+caller), user: "ann", password: fmt.Sprint(caller, "/", try), lease: int64(caller % 4)}
		})()
		if got := p.checks.Load(); got > 25 {
			t.Errorf("got %d checks in 5 s, want at most 25", got)
		}
	})
}

func TestOnlyALiveSessionSetsALoginApart(t *testing.T) {
	keyCounts := map[int64]int{1: 1, 7: 2, 8: 0}
	c := &controller{Config: Config{RootLease: 1, LeaseKeys: func(id int64) int { return keyCounts[id] }}}
	for named, want := range map[string]int64{"7": 7, "1": 0, "8": 0, "9": 0, "": 0, "7x": 0, "9 7": 0} {
		ctx := metadata.NewIncomingContext(t.Context(), metadata.MD{keys.LoginLease: strings.Fields(named)})
		if got := c.leaseToRenew(ctx); got != want {
			t.Errorf("%q: got the lease %d, want %d", named, got, want)
		}
	}
}

// The guessers have so many addresses that a round of turns takes longer than a login waits.
func TestRetryGetsAheadOfNewGuesses(t *testing.T) {
	throughGateway := func(host string) origin {
		forwarded := networkOf(host + ":1")
		return origin{network: networkOf("127.0.0.1:1"), forwarded: forwarded, caller: forwarded.String()}
	}
	for name, at := range map[string]func(host string) origin{
		"gRPC": func(host string) origin { return from(host, 1) },
		"HTTP": throughGateway,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPasswords(t)
				defer p.flood(150, func(caller, try int) login {
					return login{from: at(fmt.Sprint("198.51.100.", caller)), user: "ann", password: fmt.Sprint(caller, "/", try)}
				})()

				ann := login{from: at("192.0.2.1"), user: "ann", password: "secret"}
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				if p.logIn(ctx, ann) != nil {
					p.wantWithin(guessInterval+hashTime, "the second attempt", ann)
				}
			})
		})
	}
}

// If the right password came back sooner than a wrong one, a stranger would not have to wait for the answers to its guesses.
// Nor would a user that names its own lease, and guesses another user's password.
func TestStrangerWaitsEvenWithTheRightPassword(t *testing.T) {
	for _, lease := range []int64{0, 7} {
		synctest.Test(t, func(t *testing.T) {
			p := newPasswords(t)
			p.wantWithin(hashTime, "the holder", login{from: from("192.0.2.1", 1), user: "ann", password: "secret"})

			stranger := from("192.0.2.2", 1)
			defer p.flood(100, func(caller, try int) login {
				return login{from: stranger, user: "ann", password: fmt.Sprint(caller, "/", try), lease: lease}
			})()

			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			if p.logIn(ctx, login{from: stranger, user: "ann", password: "secret", lease: lease}) == nil {
				t.Errorf("with the lease %d, the right guess got ahead of 100 others", lease)
			}
		})
	}
}

func TestOldPasswordDoesNotKeepTheNewOneOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		old := login{from: from("192.0.2.1", 1), user: "ann", password: "secret"}
		p.wantWithin(hashTime, "the first login", old)

		p.set("new")
		stop := p.flood(20, func(caller, _ int) login {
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

// The second caller reuses the result that the first one gets while it waits.
func TestWrongPasswordTwiceAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPasswords(t)
		var callers sync.WaitGroup
		for port := range 2 {
			callers.Go(func() {
				guess := login{from: from("192.0.2.1", port), user: "ann", password: "guess"}
				if err := p.logIn(t.Context(), guess); !errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
					t.Errorf("got %v, want the guess refused", err)
				}
			})
		}
		callers.Wait()
	})
}

func TestCheckWithoutAVerdictIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLogins(10)
		for password, verdict := range map[string]error{"secret": nil, "guess": rpctypes.ErrGRPCAuthFailed} {
			attempt := login{from: from("192.0.2.1", 1), user: "ann", password: password}
			for _, want := range []error{ErrNotAdmitted, verdict} {
				if got := l.try(t.Context(), attempt, func() error { return want }); !errors.Is(got, want) {
					t.Errorf("%s: got %v, want %v", password, got, want)
				}
			}
		}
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

		holder.from = from("192.0.2.2", 1)
		holder.renewal = true
		p.wantWithin(hashTime, "the holder, from another address", holder)

		holder.user = "bob"
		p.wantWithin(guessInterval+hashTime, "another user who is logged in", holder)
	})
}

// Of three callers with the same password, one has it checked, one finds the verdict after its wait, and one gives up.
// None of them keeps its turn, or changes the verdict.
func TestLoginsGiveTheirTurnsBack(t *testing.T) {
	for password, want := range map[string]error{"secret": nil, "guess": rpctypes.ErrGRPCAuthFailed} {
		synctest.Test(t, func(t *testing.T) {
			p := newPasswords(t)
			logIn := func(user string, timeout time.Duration) error {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				return p.logIn(ctx, login{from: from("192.0.2.1", 1), user: user, password: password})
			}

			for _, timeout := range []time.Duration{time.Minute, time.Minute, hashTime / 2} {
				go func() { _ = logIn("ann", timeout) }()
				synctest.Wait()
			}
			time.Sleep(time.Second)

			for _, user := range []string{"ann", "bob", "bob"} {
				if got := logIn(user, time.Second); !errors.Is(got, want) {
					t.Errorf("%s with the password %q: got %v, want %v", user, password, got, want)
				}
			}
		})
	}
}
