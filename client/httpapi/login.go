package httpapi

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/fencelock/fencelock/client/holds"
)

const (
	loginTime = 30 * time.Second // how long a login is reused; an old password stays valid as long
	maxLogins = 10_000           // how many are kept
)

// logins exchanges names and passwords for etcd's tokens, which are sent with every
// request to etcd. Thus etcd itself checks the caller's rights. Logins are cached for
// loginTime under a keyed hash, and requests with the same password share one.
//
// Wrong passwords are not counted here. The members limit what they cost, and take turns among
// the addresses that they come from.
type logins struct {
	etcd *clientv3.Client
	key  []byte

	mu    sync.Mutex
	known map[[sha256.Size]byte]*login
}

// login is one exchange. Its other fields are set, under logins.mu, before done is closed.
type login struct {
	done      chan struct{}
	token     string // empty: the cluster has no users
	err       error
	abandoned bool      // its caller left before the answer came
	until     time.Time // zero while it is under way
}

func (l *login) expired() bool { return !l.until.IsZero() && time.Now().After(l.until) }

func newLogins(etcd *clientv3.Client) *logins {
	return &logins{etcd: etcd, key: []byte(rand.Text()), known: map[[sha256.Size]byte]*login{}}
}

// token returns etcd's token for a user who calls from an address.
func (l *logins) token(ctx context.Context, address, user, password string) (string, error) {
	mac := hmac.New(sha256.New, l.key)
	fmt.Fprintf(mac, "%q%q", user, password)
	id := [sha256.Size]byte(mac.Sum(nil))
	for {
		shared, first := l.join(id)
		if first {
			forwarded := metadata.AppendToOutgoingContext(ctx, "x-forwarded-for", address)
			if shared.token != "" { // the previous one, which puts this login ahead of strangers
				forwarded = metadata.AppendToOutgoingContext(forwarded, rpctypes.TokenFieldNameGRPC, shared.token)
			}
			resp, err := l.etcd.Authenticate(forwarded, user, password)
			l.finish(id, shared, resp, err, ctx.Err() != nil)
		}
		select {
		case <-shared.done:
			if first || !shared.abandoned {
				return shared.token, shared.err
			}
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

// join returns a login that is recent or under way. If there is none, it returns a new one,
// which the caller must finish. Until then, that has the token of the expired one.
func (l *logins) join(id [sha256.Size]byte) (shared *login, first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.known[id]
	if last != nil && !last.expired() {
		return last, false
	}
	shared = &login{done: make(chan struct{})}
	if last != nil {
		shared.token = last.token
	}
	l.known[id] = shared
	return shared, true
}

// finish hands an answer to the requests that wait for it, and keeps it if it is a token.
func (l *logins) finish(id [sha256.Size]byte, shared *login, resp *clientv3.AuthenticateResponse, err error, callerLeft bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer close(shared.done)
	switch {
	case err == nil:
		shared.token = resp.Token
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		shared.token = ""
	default:
		shared.err, shared.abandoned = err, callerLeft
		delete(l.known, id)
		return
	}
	shared.until = time.Now().Add(loginTime)
	for other, old := range l.known { // any one: without users, every password is right
		if len(l.known) <= maxLogins {
			break
		}
		if !old.until.IsZero() {
			delete(l.known, other)
		}
	}
}

// forget drops a token that a member no longer accepts.
func (l *logins) forget(token string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.known, func(_ [sha256.Size]byte, old *login) bool { return !old.until.IsZero() && old.token == token })
}

// caller is the sender of a request.
type caller struct {
	user, token string
	password    bool // the caller has sent one; the token is empty if the cluster had no users then
	address     string
}

type callerKey struct{}

func callerOf(ctx context.Context) caller {
	who, _ := ctx.Value(callerKey{}).(caller)
	return who
}

// authenticate makes all requests to etcd on behalf of the caller. A request without
// credentials continues without a user, and etcd refuses it if the cluster has users.
func (a *API) authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who := caller{address: r.RemoteAddr}
		if user, password, ok := r.BasicAuth(); ok {
			ctx, cancel := context.WithTimeout(r.Context(), holds.Patience)
			token, err := a.logins.token(ctx, r.RemoteAddr, user, password)
			cancel()
			if errors.Is(err, context.DeadlineExceeded) {
				err = unavailable("the login was not answered in time: " +
					"the members have no majority, or many other logins are waiting. " + sendAgain)
			}
			if err != nil {
				problemOf(err).write(w)
				return
			}
			who.user, who.token, who.password = user, token, true
		}
		ctx := r.Context()
		if who.user == "" && a.onBehalf != nil && r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
			owner := r.TLS.VerifiedChains[0][0]
			who.user, ctx = owner.Subject.CommonName, a.onBehalf(ctx, owner)
		}
		next.ServeHTTP(w, r.WithContext(as(ctx, who)))
	})
}

// as returns a context whose requests to etcd are made as the caller.
func as(ctx context.Context, who caller) context.Context {
	// The connection may have a certificate, and etcd would take its common name for the
	// user. With this header, it does not.
	ctx = metadata.AppendToOutgoingContext(ctx, "grpcgateway-accept", "*/*")
	if who.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, who.token)
	}
	return context.WithValue(ctx, callerKey{}, who)
}
