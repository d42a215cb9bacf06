package admission

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"runtime"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"k8s.io/utils/lru"

	"github.com/fencelock/fencelock/internal/wait"
	"github.com/fencelock/fencelock/internal/wire/keys"
)

const (
	// guessInterval is how often a slot checks a wrong password, after the first guessBurst. A check takes about
	// 60 ms at bcrypt's cost 10, so guesses use a seventh of a core per slot, and there is a slot for every two cores.
	guessInterval = 400 * time.Millisecond
	guessBurst    = 10

	// maxRemembered is the capacity of each cache in logins.
	maxRemembered = 10_000

	// forwardedFor is the header in which the HTTP API passes on its caller's address.
	forwardedFor = "x-forwarded-for"
)

// errWouldWait answers a login with [keys.LoginAtOnce]. Its code keeps etcd's client from retrying.
var errWouldWait = status.Error(codes.FailedPrecondition, keys.LoginWouldWait)

func wantsAnswerAtOnce(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, keys.LoginAtOnce)) > 0
}

// leaseToRenew returns the lease that a login names with [keys.LoginLease] if that is a live session, or else 0. Only users
// can learn such an ID, so it sets the caller apart from strangers. It grants nothing: the password is still checked.
func (c *controller) leaseToRenew(ctx context.Context) int64 {
	named := metadata.ValueFromIncomingContext(ctx, keys.LoginLease)
	if len(named) == 0 {
		return 0
	}

	id, err := strconv.ParseInt(named[0], 10, 64)
	if err != nil || id == c.RootLease || c.LeaseKeys(id) == 0 { // everybody knows the ID of the root lease
		return 0
	}
	return id
}

// logins schedules password checks. It never refuses a login because of other callers' attempts: a
// program must not lose its lock because another program on the same host has the wrong password.
//
// Verdicts are cached, so a whole fleet costs one bcrypt hash per user and member. A password known to be correct is accepted
// immediately if the caller is still logged in, or if its address has sent that password before. Other callers queue for a slot,
// which limits the rate of guessing. A wrong password occupies its slot until the next guess is allowed. A login that gave up and
// retries with the same password gets priority, because an attacker would have moved on to another password.
type logins struct {
	slots   int // concurrent checks for unauthenticated callers; logged-in callers and holders each have a pool of the same size
	turns   wait.KeyedSemaphore
	guesses *rate.Limiter

	key       []byte     // random HMAC key for computing digests
	verdicts  *lru.Cache // maps each digest to whether its password is correct
	returning *lru.Cache // set of the rightLogins seen so far
	gaveUp    *lru.Cache // digests of logins that gave up while queued
}

// login is an attempt to log in.
type login struct {
	from           origin
	user, password string
	passwordDigest string // changes whenever the user's password does
	renewal        bool   // the caller is logged in as this user
	lease          int64  // see leaseToRenew
}

// digest identifies a user, its passwordDigest and the password of an attempt, so that this password need not be kept.
// Changing the user's password changes the passwordDigest, so the verdict on a digest stays true.
type digest [sha256.Size]byte

// rightLogin pairs the digest of a correct password with the network that sent it.
type rightLogin struct {
	digest
	network, forwarded netip.Prefix
}

func newLogins(passwordCost int) *logins {
	slots := max(1, runtime.GOMAXPROCS(0)/2)
	work := math.Pow(2, float64(passwordCost-10)) // cost of one check, relative to the default
	return &logins{
		slots:     slots,
		guesses:   rate.NewLimiter(rate.Every(guessInterval)*rate.Limit(float64(slots)/work), guessBurst),
		key:       []byte(rand.Text()),
		verdicts:  lru.New(maxRemembered),
		returning: lru.New(maxRemembered),
		gaveUp:    lru.New(maxRemembered),
	}
}

// try calls check when it is the login's turn, and returns its error. A password that is known
// to be right or wrong needs no check.
func (l *logins) try(ctx context.Context, attempt login, check func() error) error {
	secret := l.digest(attempt)
	id := rightLogin{secret, attempt.from.network, attempt.from.forwarded}
	_, returning := l.returning.Get(id)
	right, known := l.verdict(secret)
	switch {
	case returning, right && attempt.renewal:
		return nil
	case known && !right:
		return rpctypes.ErrGRPCAuthFailed
	}

	_, isRetry := l.gaveUp.Get(secret)
	endTurn, err := l.awaitTurn(ctx, attempt, isRetry)
	if err != nil {
		l.gaveUp.Add(secret, nil)
		return status.FromContextError(err).Err()
	}

	right, known = l.verdict(secret) // the same password may have been checked during the wait
	if !known {
		err = check()
	} else if !right {
		err = rpctypes.ErrGRPCAuthFailed
	}

	switch {
	case err == nil:
		l.verdicts.Add(secret, true)
		l.returning.Add(id, nil)
	case !known && errors.Is(err, rpctypes.ErrGRPCAuthFailed):
		l.verdicts.Add(secret, false)
		time.AfterFunc(l.guesses.Reserve().Delay(), endTurn)
		return err
	}
	endTurn()
	return err
}

// awaitTurn waits for a slot. Logged-in callers have a separate pool, which strangers cannot exhaust. So have holders
// that name their lease. All pools share the limit on wrong passwords.
//
// An unauthenticated login first passes through three queues that each admit one login at a time: one per caller, one per user
// and address, and one per address. A flood of guesses from a single source therefore delays other logins by only one turn.
// Retries use a parallel set of queues, so they get every other turn, however many first attempts are waiting.
func (l *logins) awaitTurn(ctx context.Context, attempt login, isRetry bool) (endTurn func(), err error) {
	path := []string{"strangers", strconv.FormatBool(isRetry), attempt.from.network.String(), attempt.user, attempt.from.caller}
	if attempt.renewal {
		path = []string{"logged in", strconv.FormatBool(isRetry), attempt.user, attempt.from.caller}
	} else if attempt.lease != 0 {
		path = []string{"holders", strconv.FormatBool(isRetry), strconv.FormatInt(attempt.lease, 10)}
	}

	var limits []wait.Limit
	for n := len(path); n > 0; n-- {
		permits := 1
		if n <= 2 { // these queues are shared by all addresses and users
			permits = l.slots
		}
		limits = append(limits, wait.Limit{Key: fmt.Sprintf("%q", path[:n]), Permits: permits})
	}
	return l.turns.AcquireAll(ctx, limits...)
}

// verdict reports whether a password is correct, and whether a cached result exists at all.
func (l *logins) verdict(secret digest) (right, known bool) {
	found, known := l.verdicts.Get(secret)
	return known && found.(bool), known
}

func (l *logins) digest(attempt login) digest {
	mac := hmac.New(sha256.New, l.key)
	fmt.Fprintf(mac, "%q%q%q", attempt.user, attempt.passwordDigest, attempt.password)
	return digest(mac.Sum(nil))
}

// origin is where a request comes from. Anybody can claim to forward for somebody else, so a forwarded
// address earns no extra turns: it only subdivides the turns of the connection's address and the user.
type origin struct {
	network   netip.Prefix // the network that the connection comes from
	forwarded netip.Prefix // the network of the HTTP API's caller, if any
	caller    string       // the forwarded network if there is one, or else the connection's address
}

func originOf(ctx context.Context) (from origin) {
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil {
		from.caller = p.Addr.String()
		from.network = networkOf(from.caller)
	}
	if callers := metadata.ValueFromIncomingContext(ctx, forwardedFor); len(callers) > 0 {
		from.forwarded = networkOf(callers[0])
		from.caller = from.forwarded.String()
	}
	return from
}

// networkOf returns the host of a host:port, or the zero Prefix. One host may have a whole /64
// of IPv6.
func networkOf(address string) netip.Prefix {
	parsed, _ := netip.ParseAddrPort(address)
	ip := parsed.Addr().Unmap()
	network, _ := ip.Prefix(min(ip.BitLen(), 64))
	return network
}
