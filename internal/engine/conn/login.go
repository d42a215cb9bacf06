package conn

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fencelock/fencelock/internal/wait"
)

// refreshTimeout bounds a background login. If that login fails, it is retried after a pause that grows from refreshPause to
// maxRefreshPause, for as long as the old token is in use. After that, the next request logs in.
const (
	refreshTimeout  = 30 * time.Second
	refreshPause    = time.Second
	maxRefreshPause = 8 * time.Second
)

// logins caches the logins of an etcd client. By itself, that client logs in again for
// every stream it opens, which means for each renewal and each watch. A login needs a
// quorum, and costs a plain etcd 60 ms of CPU time (bcrypt) and a Raft entry.
//
// The last token is reused until it is too old or a member rejects it. All sessions then need a new token at
// once, which could keep the members busy until the sessions' leases expire. So only one login at a time is
// sent to each member. With a single login for all members, one hung member would block the others.
//
// A login by password waits for the Raft log, which a renewal must never do. So a token that is in use is replaced in the
// background after two thirds of its lifetime. Until the replacement arrives, it is reused for up to nine tenths of its lifetime.
type logins struct {
	slots []chan struct{} // one for each endpoint; full while a login is under way there
	jwt   *jwtFile        // nil if the client logs in with a password
	timer *time.Timer     // fires when the token that etcd's client uses is due for replacement

	mu     sync.Mutex
	last   *pb.AuthenticateResponse // nil if there is no valid token
	user   string
	secret string
	due    time.Time // when to replace the token
	until  time.Time // when to stop using it
}

const authenticate = "/etcdserverpb.Auth/Authenticate"

func newLogins(endpoints int) *logins {
	l := &logins{timer: time.NewTimer(time.Hour)}
	l.timer.Stop()
	for range endpoints {
		l.slots = append(l.slots, make(chan struct{}, 1))
	}
	return l
}

func (l *logins) options() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(l.unary), grpc.WithChainStreamInterceptor(l.stream)}
}

func (l *logins) unary(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	login, isLogin := req.(*pb.AuthenticateRequest)
	answer, _ := reply.(*pb.AuthenticateResponse)
	if method != authenticate || !isLogin || answer == nil {
		err := invoke(ctx, method, req, reply, conn, opts...)
		l.refused(err)
		return err
	}

	isRefresh := ctx.Value(refreshKey{}) != nil
	if !isRefresh && l.recall(login, answer) {
		return nil
	}

	slot := l.slots[destination(ctx, len(l.slots))]
	select {
	case slot <- struct{}{}:
		free := sync.OnceFunc(func() { <-slot })
		defer free()
		defer time.AfterFunc(time.Second, free).Stop() // this login may never be answered if the leader dies
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	if !isRefresh && l.recall(login, answer) {
		return nil
	}

	sent := time.Now()
	send := func(login *pb.AuthenticateRequest) error { return invoke(ctx, method, login, reply, conn, opts...) }
	var err error
	if l.jwt != nil && login.Name == jwtPlaceholder && login.Password == jwtPlaceholder {
		if err = l.jwt.logIn(send); err == nil {
			l.jwt.user.Store(TokenUser(answer.Token))
		}
	} else {
		err = send(login)
	}
	if err == nil {
		l.remember(login, answer, sent, isRefresh)
	}
	return err
}

// recall answers a login from the cache, and reports whether it could.
func (l *logins) recall(login *pb.AuthenticateRequest, answer *pb.AuthenticateResponse) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last == nil || l.user != login.Name || l.secret != login.Password || !time.Now().Before(l.until) {
		return false
	}

	proto.Merge(answer, l.last)
	l.timer.Reset(time.Until(l.due))
	return true
}

// remember caches the answer to a login. After a background refresh, the next refresh is scheduled only once the new token
// is used, so an idle client stops logging in.
func (l *logins) remember(login *pb.AuthenticateRequest, answer *pb.AuthenticateResponse, sent time.Time, isRefresh bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = proto.CloneOf(answer)
	l.user, l.secret = login.Name, login.Password
	lifetime := TokenLifetime(answer.Token)
	l.due = sent.Add(lifetime * 2 / 3)
	l.until = sent.Add(lifetime * 9 / 10)

	l.timer.Stop()
	if !isRefresh && lifetime > 0 { // if this machine's clock is far ahead, every token seems to have expired
		l.timer.Reset(time.Until(l.due))
	}
}

// refreshKey marks the context of a login that is not to be answered from the cache.
type refreshKey struct{}

// refreshLogins logs in again whenever the token is due, until ctx ends.
func (c *Conn) refreshLogins(ctx context.Context) {
	backoff := wait.Backoff{Min: refreshPause, Max: maxRefreshPause}
	for {
		select {
		case <-c.logins.timer.C:
		case <-ctx.Done():
			return
		}

		attempt, cancel := context.WithTimeout(context.WithValue(ctx, refreshKey{}, true), refreshTimeout)
		_, err := c.Etcd.Authenticate(attempt, c.Etcd.Username, c.Etcd.Password)
		cancel()

		switch {
		case err == nil:
			backoff.Reset()
			// A stream keeps the token that it was opened with. etcd's client takes the new one when it opens the next stream.
			c.streams.retireCurrent()
		case (Transient(err) || endedByContext(err)) && c.logins.inUse():
			c.logins.timer.Reset(backoff.Next())
		}
	}
}

// inUse reports whether there is a token that may still be used.
func (l *logins) inUse() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last != nil && time.Now().Before(l.until)
}

// refused forgets the login if a member no longer accepts it.
func (l *logins) refused(err error) {
	if err != nil && loginRefused(err) {
		l.forget()
	}
}

// loginRefused reports whether a member has refused a request because it needs a new login.
func loginRefused(err error) bool {
	err = rpctypes.Error(err)
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) ||
		errors.Is(err, rpctypes.ErrAuthOldRevision) ||
		errors.Is(err, rpctypes.ErrUserEmpty)
}

func (l *logins) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = nil
}

func (l *logins) stream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn,
	method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, conn, method, opts...)
	if err != nil {
		l.refused(err)
		return nil, err
	}
	return loginStream{s, l}, nil
}

// loginStream looks for refusals in the messages of a stream.
type loginStream struct {
	grpc.ClientStream
	logins *logins
}

func (s loginStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	s.logins.refused(err)
	if resp, ok := m.(*pb.WatchResponse); ok && err == nil && resp.Canceled && resp.CancelReason != "" {
		s.logins.forget()
	}
	return err
}
