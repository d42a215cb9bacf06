package admission

import (
	"context"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fencelock/fencelock/cluster/internal/issuers"
	"github.com/fencelock/fencelock/internal/secure/trust"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

// A login without a name carries a platform's JWT in place of the password. A login with a name may do the same, for clients
// that require a name. Checking a JWT costs about as much as checking the token of any request, so it skips the queue for
// passwords, and its result is not cached.
//
// Unlike a password, a JWT is checked without waiting for the Raft log, because a holder's renewal may be waiting for the login.
// So a member that lags may issue a token to a user that has been deleted. Only members that have yet to apply the deletion accept it.

// exchangeJWT returns a token for the user identified by the request's JWT. The token expires no later than the JWT.
func (c *controller) exchangeJWT(ctx context.Context, r *pb.AuthenticateRequest) (string, error) {
	atOnce := wantsAnswerAtOnce(ctx)
	waitForKeys, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	if atOnce {
		stopWaiting()
	}

	proven, refusal := c.Issuers.Verify(waitForKeys, r.Password)
	switch {
	case refusal != nil && refusal.Temporary && atOnce:
		return "", errWouldWait
	case refusal != nil:
		return "", c.refuseJWT(ctx, refusal)
	}

	// An unknown user may just have been added.
	if c.account(proven.User).passwordDigest == "" && c.Server().LinearizableReadNotify(ctx) != nil {
		return "", ErrNotAdmitted
	}

	user := c.account(proven.User)
	switch {
	case r.Name != "" && r.Name != user.name:
		return "", c.refuseJWT(ctx, issuers.Refuse("it stands for the user %.300q, and not for the one that was given", user.name))
	case user.passwordDigest == "":
		return "", c.refuseJWT(ctx, issuers.Refuse("there is no user %.300q; ask an administrator to add it", user.name))
	}

	login := trust.Login{User: user.name, Revision: user.revision, PasswordDigest: user.passwordDigest, ByJWT: true}
	login.ExpiresAt = jwt.NewNumericDate(proven.Expires)
	return c.Signer.Sign(login)
}

// refuseJWT logs a refusal, and returns the error for the caller.
func (c *controller) refuseJWT(ctx context.Context, refusal *issuers.Refusal) error {
	if c.refusals.allow(refusal.Kind) {
		c.Log.Warn("refused a JWT", zap.String("reason", refusal.Reason), zap.String("from", originOf(ctx).caller))
	}

	if refusal.Temporary {
		return status.Error(codes.Unavailable, keys.JWTUnverified+refusal.Reason)
	}
	return status.Error(codes.InvalidArgument, keys.JWTRefused+refusal.Reason)
}

// Refusals of each kind are logged in an initial burst, and then once per interval.
const (
	refusalBurst    = 5
	refusalInterval = 10 * time.Second
)

// refusalLimits rate-limits the logging of each kind of refusal separately, so that a flood of
// forged JWTs cannot hide a misconfigured workload.
type refusalLimits struct {
	byKind sync.Map // maps Refusal.Kind to *rate.Limiter
}

func (l *refusalLimits) allow(kind string) bool {
	limiter, _ := l.byKind.LoadOrStore(kind, rate.NewLimiter(rate.Every(refusalInterval), refusalBurst))
	return limiter.(*rate.Limiter).Allow()
}
