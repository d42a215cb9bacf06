package gateway

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/internal/engine/conn"
	"github.com/fencelock/fencelock/internal/wire/keys"
	"github.com/fencelock/fencelock/internal/wire/outgoing"
)

// oneUser accepts one password, after a second.
type oneUser struct {
	clientv3.Auth
	checks *atomic.Int64
}

func (u oneUser) Authenticate(ctx context.Context, _, password string) (*clientv3.AuthenticateResponse, error) {
	u.checks.Add(1)
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if password != "secret" {
		return nil, rpctypes.ErrAuthFailed
	}
	return &clientv3.AuthenticateResponse{Token: "token"}, nil
}

func TestRequestsShareALogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Int64
		l := newLogins(&clientv3.Client{Auth: oneUser{checks: &checks}})
		logIn := func(password string, want error, wantChecks int64) {
			t.Helper()
			var requests sync.WaitGroup
			for range 10 {
				requests.Go(func() {
					if _, err := l.token(t.Context(), "127.0.0.1:80", "ann", password); !errors.Is(err, want) {
						t.Errorf("%s: got %v, want %v", password, err, want)
					}
				})
			}
			requests.Wait()
			if got := checks.Swap(0); got != wantChecks {
				t.Errorf("%s: got %d checks, want %d", password, got, wantChecks)
			}
		}

		logIn("guess", rpctypes.ErrAuthFailed, 1)
		logIn("secret", nil, 1)
		logIn("secret", nil, 0)

		// The request that logs in for the others hangs up.
		time.Sleep(loginTTL + time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		go func() { _, _ = l.token(ctx, "127.0.0.1:81", "ann", "secret") }()
		synctest.Wait()
		logIn("secret", nil, 2)
	})
}

// An active caller waits only for its first login, and refreshing in the background causes no extra logins.
func TestLoginsAreRefreshedInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Int64
		l := newLogins(&clientv3.Client{Auth: oneUser{checks: &checks}})
		defer l.close()
		timeCall := func() time.Duration {
			began := time.Now()
			if _, err := l.usableToken(t.Context(), "127.0.0.1:80", "ann", "secret"); err != nil {
				t.Fatal(err)
			}
			return time.Since(began)
		}

		timeCall()
		for range 1200 {
			time.Sleep(time.Second / 2)
			if took := timeCall(); took != 0 {
				t.Fatalf("a call waited for %v, want no wait", took)
			}
		}
		if got := checks.Load(); got < 19 || got > 21 {
			t.Errorf("got %d logins in ten minutes, want about 20", got)
		}

		time.Sleep(5 * time.Minute)
		if took := timeCall(); took == 0 {
			t.Error("after a pause, got a token that the members have forgotten, want a login")
		}
	})
}

// hangingGuesses accepts the password "secret" at once, and never answers other logins.
type hangingGuesses struct {
	clientv3.Auth
	waiting *atomic.Int64
}

func (h hangingGuesses) Authenticate(ctx context.Context, _, password string) (*clientv3.AuthenticateResponse, error) {
	if password == "secret" {
		return &clientv3.AuthenticateResponse{Token: "token"}, nil
	}
	h.waiting.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

// Each login queue bounds the concurrent guesses, and leaves room for callers outside that queue.
func TestQueuesOfLogins(t *testing.T) {
	for name, c := range map[string]struct {
		guesser       func(i int) (address, user string)
		want          int64
		address, user string // of a caller who gets in
	}{
		"one connection": {func(int) (string, string) { return "a:1", "ben" }, maxLoginsByConnection, "a:2", "ben"},
		"one user":       {func(i int) (string, string) { return fmt.Sprint("a:", i), "ben" }, maxLoginsByUser, "a:9999", "cat"},
		"one host":       {func(i int) (string, string) { return fmt.Sprint("a:", i), fmt.Sprint(i) }, maxLoginsByHost, "b:1", "ben"},
		"many hosts":     {func(i int) (string, string) { return fmt.Sprint(i, ":1"), "ann" }, maxLoginsUnderWay, "0:1", "ann"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var waiting atomic.Int64
				l := newLogins(&clientv3.Client{Auth: hangingGuesses{waiting: &waiting}})
				if _, err := l.token(t.Context(), "0:1", "ann", "secret"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(loginTTL)

				for i := range 2 * maxLoginsUnderWay {
					address, user := c.guesser(i)
					go func() { _, _ = l.token(t.Context(), address, user, fmt.Sprint("guess", i)) }()
				}
				synctest.Wait()
				if got := waiting.Load(); got != c.want {
					t.Errorf("got %d guesses under way, want %d", got, c.want)
				}

				ctx, cancel := context.WithTimeout(t.Context(), loginTimeout)
				defer cancel()
				if _, err := l.token(ctx, c.address, c.user, "secret"); err != nil {
					t.Errorf("%s at %s: got %v, want a login", c.user, c.address, err)
				}
			})
		})
	}
}

// sendsBack is a member that can check no login at once, and never answers the others.
type sendsBack struct {
	clientv3.Auth
	asked, waiting atomic.Int64
}

func (s *sendsBack) Authenticate(ctx context.Context, _, _ string) (*clientv3.AuthenticateResponse, error) {
	if md, _ := metadata.FromOutgoingContext(ctx); md[keys.LoginAtOnce] != nil {
		s.asked.Add(1)
		return nil, status.Error(codes.FailedPrecondition, keys.LoginWouldWait)
	}
	s.waiting.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

// A forged JWT costs a member one quick check every few seconds, and only a few of them wait there.
func TestCostOfForgedJWTs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		member := &sendsBack{}
		l := newLogins(&clientv3.Client{Auth: member})
		const requests = 4 * maxLoginsByUser
		for i := range requests {
			go func() { _, _ = l.token(t.Context(), fmt.Sprint("a:", i), "", fmt.Sprint("a.b.", i)) }()
		}

		time.Sleep(loginTimeout)
		if got := member.waiting.Load(); got != maxLoginsByUser {
			t.Errorf("got %d logins that wait at the member, want %d", got, maxLoginsByUser)
		}
		if got := member.asked.Load(); got > 3*requests {
			t.Errorf("got %d quick checks for %d requests, want at most 3 for each", got, requests)
		}
	})
}

// A renewal does not wait for another request that has the same password, and is stuck among strangers.
func TestRenewalSharesNoSlowLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLogins(&clientv3.Client{Auth: hangingGuesses{waiting: new(atomic.Int64)}})
		for i := range maxLoginsByConnection {
			go func() { _, _ = l.token(t.Context(), "a:1", "ann", fmt.Sprint("guess", i)) }()
		}
		synctest.Wait()
		go func() { _, _ = l.token(t.Context(), "a:1", "ann", "secret") }()
		synctest.Wait()

		if _, err := l.token(withLeaseToRenew(t.Context(), 7), "a:1", "ann", "secret"); err != nil {
			t.Errorf("got %v, want a login", err)
		}
	})
}

// outage is a cluster that answers logins only while it has a quorum.
type outage struct {
	clientv3.Auth
	clientv3.Cluster
	quorum   bool
	password string // and the only valid token
}

func (o *outage) Authenticate(ctx context.Context, _, password string) (*clientv3.AuthenticateResponse, error) {
	if !o.quorum {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if password != o.password {
		return nil, rpctypes.ErrAuthFailed
	}
	return &clientv3.AuthenticateResponse{Token: password}, nil
}

func (o *outage) MemberList(ctx context.Context, _ ...clientv3.OpOption) (*clientv3.MemberListResponse, error) {
	if callerOf(ctx).token != o.password {
		return nil, rpctypes.ErrInvalidAuthToken
	}
	return &clientv3.MemberListResponse{}, nil
}

// Without a quorum, only a viewer who was logged in gets a token, and only while its password is valid.
func TestLoginsWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := &outage{quorum: true, password: "old"}
		l := newLogins(&clientv3.Client{Auth: cluster, Cluster: cluster})
		try := func(logIn func(context.Context, string, string, string) (string, error), user, password string, want error) {
			t.Helper()
			time.Sleep(loginTTL + time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), loginTimeout)
			defer cancel()
			if token, err := logIn(ctx, "127.0.0.1:80", user, password); !errors.Is(err, want) || (token == "") != (want != nil) {
				t.Errorf("%s with %s: got %q and %v, want %v", user, password, token, err, want)
			}
		}
		try(l.viewerToken, "ann", "old", nil)

		cluster.quorum = false
		try(l.token, "ann", "old", context.DeadlineExceeded)
		try(l.viewerToken, "ann", "old", nil)
		try(l.viewerToken, "ann", "guess", context.DeadlineExceeded)
		try(l.viewerToken, "ben", "old", context.DeadlineExceeded)

		cluster.password = "new"
		try(l.viewerToken, "ann", "old", context.DeadlineExceeded)
		cluster.quorum = true
		try(l.viewerToken, "ann", "old", rpctypes.ErrAuthFailed)
		try(l.viewerToken, "ann", "new", nil)
	})
}

// A holder's token outlasts a refresh that gets no answer, and the refusal of another token, but not the refusal of its password.
func TestOnlyARefusalEndsALogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := &failingLogins{Auth: &outage{quorum: true, password: "secret"}}
		l := newLogins(&clientv3.Client{Auth: cluster})
		defer l.close()
		try := func(what, user, password string, want error) {
			t.Helper()
			if _, err := l.usableToken(t.Context(), "127.0.0.1:80", user, password); !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", what, err, want)
			}
			synctest.Wait() // for the refresh
		}
		try("the first login", "ann", "secret", nil)
		try("the same letters, divided differently", "anns", "ecret", rpctypes.ErrAuthFailed)

		time.Sleep(loginTTL)
		cluster.err = rpctypes.ErrNoLeader
		l.forget("another token")
		try("without a leader", "ann", "secret", nil)
		try("after a refresh without a leader", "ann", "secret", nil)

		cluster.err = rpctypes.ErrAuthFailed
		try("before the refusal is known", "ann", "secret", nil)
		try("after the refusal", "ann", "secret", rpctypes.ErrAuthFailed)
	})
}

// failingLogins answers logins with err while that is set.
type failingLogins struct {
	clientv3.Auth
	err error
}

func (f *failingLogins) Authenticate(ctx context.Context, user, password string) (*clientv3.AuthenticateResponse, error) {
	if f.err != nil {
		return nil, f.err
	}
	return f.Auth.Authenticate(ctx, user, password)
}

// shortLogins issues JWTs that last for eight seconds. The third login finds no leader.
type shortLogins struct {
	clientv3.Auth
	count atomic.Int64
}

func (s *shortLogins) Authenticate(context.Context, string, string) (*clientv3.AuthenticateResponse, error) {
	if s.count.Add(1) == 3 {
		return nil, rpctypes.ErrNoLeader
	}

	claims := fmt.Appendf(nil, `{"exp":%d}`, time.Now().Unix()+8)
	return &clientv3.AuthenticateResponse{Token: "header." + base64.RawURLEncoding.EncodeToString(claims) + ".signature"}, nil
}

func TestRequestOutlastsItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLogins(&clientv3.Client{Auth: &shortLogins{}})
		token, err := l.token(t.Context(), "127.0.0.1:80", "ann", "secret")
		if err != nil {
			t.Fatal(err)
		}

		ctx, stop := l.keepLoggedIn(t.Context(), caller{user: "ann", token: token}, "ann", "secret")
		defer stop()
		for second := range 60 {
			sent, _ := metadata.FromOutgoingContext(outgoing.Sanitize(ctx))
			if tokens := sent.Get(rpctypes.TokenFieldNameGRPC); len(tokens) != 1 || conn.TokenLifetime(tokens[0]) < time.Second {
				t.Fatalf("after %d s: got the tokens %q, want one that is valid", second, tokens)
			}
			time.Sleep(time.Second)
		}
	})
}

// errHang makes numberedLogins leave a login unanswered.
var errHang = errors.New("no answer")

// numberedLogins answers the nth login with the token "n", unless it has been told to fail.
type numberedLogins struct {
	clientv3.Auth
	count atomic.Int64
	err   atomic.Pointer[error]
}

func newNumberedLogins(t *testing.T) (*numberedLogins, *logins) {
	cluster := &numberedLogins{}
	cluster.failWith(nil)
	l := newLogins(&clientv3.Client{Auth: cluster})
	t.Cleanup(l.close)
	return cluster, l
}

func (n *numberedLogins) failWith(err error) { n.err.Store(&err) }

func (n *numberedLogins) Authenticate(ctx context.Context, _, _ string) (*clientv3.AuthenticateResponse, error) {
	number := n.count.Add(1)
	err := *n.err.Load()
	if errors.Is(err, errHang) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	return &clientv3.AuthenticateResponse{Token: fmt.Sprint(number)}, nil
}

// wantToken checks which token a request by ann gets, where "" means none. It lets a refresh run before it returns.
func wantToken(t *testing.T, l *logins, when, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), loginTimeout)
	defer cancel()

	if got, err := l.usableToken(ctx, "127.0.0.1:80", "ann", "secret"); got != want || (err != nil) != (want == "") {
		t.Fatalf("%s: got the token %q and %v, want %q", when, got, err, want)
	}
	synctest.Wait()
}

// A failed login gives up its place in every queue, and its failure is not remembered.
func TestFailedLoginsFreeTheirPlaces(t *testing.T) {
	for _, failure := range []error{rpctypes.ErrAuthFailed, rpctypes.ErrNoLeader, errHang} {
		t.Run(failure.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, l := newNumberedLogins(t)
				for _, who := range []string{"a new caller", "a known caller"} {
					cluster.failWith(failure)
					for range maxLoginsUnderWay {
						wantToken(t, l, who+" while logins fail", "")
					}

					cluster.failWith(nil)
					wantToken(t, l, who+" after the failures", fmt.Sprint(cluster.count.Load()+1))
					time.Sleep(time.Hour)
				}
			})
		})
	}
}

// Only one refresh runs at a time, so one that gets no answer must make way for the next.
func TestHungRefreshIsFollowedByAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, l := newNumberedLogins(t)
		wantToken(t, l, "the first request", "1")

		time.Sleep(loginTTL)
		cluster.failWith(errHang)
		for range 3 {
			wantToken(t, l, "while the refresh hangs", "1")
		}

		time.Sleep(refreshTimeout + time.Second)
		cluster.failWith(nil)
		wantToken(t, l, "after the refresh has timed out", "1")
		wantToken(t, l, "after the next refresh", "3")
	})
}

func TestCloseEndsARefresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, l := newNumberedLogins(t)
		wantToken(t, l, "the first request", "1")
		time.Sleep(loginTTL)
		cluster.failWith(errHang)
		wantToken(t, l, "while the refresh hangs", "1")

		began := time.Now()
		l.close()
		if took := time.Since(began); took != 0 {
			t.Errorf("got a wait of %v, want none", took)
		}
	})
}

// Neither the use of a token nor a failed refresh extends its life.
func TestTokenExpiresWhileRefreshesFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, l := newNumberedLogins(t)
		wantToken(t, l, "the first request", "1")

		cluster.failWith(rpctypes.ErrNoLeader)
		for _, want := range []string{"1", "1", "1", ""} {
			time.Sleep(conn.TokenLifetime("1") / 4)
			wantToken(t, l, "after another quarter of the lifetime", want)
		}
	})
}

func TestInvalidatedTokenIsNotUsedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, l := newNumberedLogins(t)
		wantToken(t, l, "the first request", "1")

		l.forget("1")
		wantToken(t, l, "after forget", "2")

		l.forget("1")
		wantToken(t, l, "after a late refusal of the previous token", "2")

		l.expire("ann", "secret")
		wantToken(t, l, "after expire", "3")
	})
}

// A full cache makes room for a new login, and evicts no more than it must.
func TestCacheOfLoginsIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, l := newNumberedLogins(t)
		for i := range maxLogins {
			l.cache[fmt.Sprint(i)] = login{expires: time.Now().Add(24 * time.Hour)}
		}

		for _, token := range []string{"1", "2"} {
			wantToken(t, l, "a login", token)
			wantToken(t, l, "the next request", token)
			if got := len(l.cache); got != maxLogins {
				t.Errorf("after login %s: got %d cached logins, want %d", token, got, maxLogins)
			}
			time.Sleep(time.Hour)
		}
	})
}

// A request keeps logging in after a login without an answer, but not after a refusal or after its own end.
func TestWhenARequestStopsLoggingIn(t *testing.T) {
	for name, c := range map[string]struct {
		answer  error
		stopped bool
		want    int64
	}{
		"no answer": {answer: errHang, want: 3},
		"refused":   {answer: rpctypes.ErrAuthFailed, want: 1},
		"stopped":   {stopped: true, want: 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, l := newNumberedLogins(t)
				cluster.failWith(c.answer)
				ctx, stop := l.keepLoggedIn(t.Context(), caller{user: "ann", token: "0"}, "ann", "secret")
				defer stop()
				if c.stopped {
					stop()
				}

				time.Sleep(3 * (conn.TokenLifetime("0")/2 + loginTimeout))
				if got, token := cluster.count.Load(), callerOf(ctx).token; got != c.want || token != "0" {
					t.Errorf("got %d logins and the token %q, want %d and the first token", got, token, c.want)
				}
			})
		})
	}
}

// recordedLogins is like numberedLogins, and notes the address and the earlier token that the last login has presented.
type recordedLogins struct {
	*numberedLogins
	last atomic.Value
}

func (r *recordedLogins) Authenticate(ctx context.Context, user, password string) (*clientv3.AuthenticateResponse, error) {
	md, _ := metadata.FromOutgoingContext(ctx)
	who, _ := outgoing.CallerOf(ctx)
	r.last.Store(fmt.Sprintf("%v %q", md.Get("x-forwarded-for"), who.Token))
	return r.numberedLogins.Authenticate(ctx, user, password)
}

// Members count wrong passwords by address, and give priority to a login that presents an earlier token.
func TestLoginsPresentTheirCallersAddressAndToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		numbered, l := newNumberedLogins(t)
		cluster := &recordedLogins{numberedLogins: numbered}
		l.etcd.Auth = cluster

		wantLogin := func(what, address, want string, handle func(context.Context)) {
			t.Helper()
			r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/locks/a", nil)
			r.RemoteAddr = address
			r.SetBasicAuth("ann", "secret")
			next := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { handle(r.Context()) })
			(&API{logins: l}).authenticate(next).ServeHTTP(httptest.NewRecorder(), r)

			synctest.Wait()
			if got := cluster.last.Load(); got != want {
				t.Errorf("%s: got %v, want %s", what, got, want)
			}
		}

		wantLogin("the first login", "a:1", `[a:1] ""`, func(context.Context) {})
		time.Sleep(loginTTL)
		wantLogin("a refresh", "b:1", `[b:1] "1"`, func(context.Context) {})
		wantLogin("a login during a request", "c:1", `[c:1] "2"`, func(ctx context.Context) { _ = loginEnded(ctx) })

		time.Sleep(loginTTL)
		_, err := l.viewerToken(t.Context(), "d:1", "ann", "secret")
		if got, want := cluster.last.Load(), `[d:1] "3"`; got != want || err != nil {
			t.Errorf("the console: got %v and %v, want %s", got, err, want)
		}
	})
}
