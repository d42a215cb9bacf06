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
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"k8s.io/utils/lru"
)

const (
	// guessInterval is how often a slot checks a wrong password, after the first guessBurst. One
	// takes about 60 ms at bcrypt's cost 10, so they get a seventh of every second core.
	guessInterval = 400 * time.Millisecond
	guessBurst    = 10

	// A password that is known to be wrong is refused repeatStep later each time, up to
	// maxRepeatDelay. So a program that retries in a loop costs next to nothing.
	repeatStep     = 10 * time.Millisecond
	maxRepeatDelay = time.Second

	// maxRemembered is how many passwords each of the caches in logins has.
	maxRemembered = 10_000

	// forwardedFor is the header in which the HTTP API passes on its caller's address.
	forwardedFor = "x-forwarded-for"
)

// logins decides when a password is checked. It never refuses a login for what others have sent:
// a program must not lose its lock because another one on its host has the wrong password.
//
// Logins wait in one of two queues. The first is for returning callers: those that are still
// logged in as the user, or whose password was right when it last came from their address. A stranger's
// guess never enters it, and once a caller that is logged in has guessed, being logged in as that user
// no longer counts until its password is changed. All other logins wait in the second, where wrong passwords are
// limited to a rate.
//
// Each queue takes turns among addresses, and then among the users of an address. Of the
// logins of one user, those that have given up before and try the same password again get every other
// turn, since guessers move on to the next password.
//
// A password that has been right needs no check while its user has the same stamp, so a fleet costs one
// bcrypt for each user and member. A stranger still waits for its turn, or it could guess at any rate.
type logins struct {
	returning, unknown *fairQueue
	guesses            *rate.Limiter // wrong passwords in the queue unknown

	// slotTimeout is how long a check may keep its slot. One that takes longer is not hashing, but
	// waiting for the cluster.
	slotTimeout time.Duration

	revision func() uint64 // of users and roles
	key      []byte        // for digests
	checked  *lru.Cache    // by digest: the stamp with which it was right
	right    *lru.Cache    // by rightLogin
	gaveUp   *lru.Cache    // by digest
	wrong    *lru.Cache    // by digest: a *refusal
	guessed  *lru.Cache    // by stamp: a caller that was logged in has sent a wrong password
}

// login is an attempt to log in.
type login struct {
	from           origin
	user, password string
	stamp          string // of the user's account
	renewal        bool   // the caller is logged in as this user
}

// digest stands for a user and a password, which is not kept.
type digest [sha256.Size]byte

type rightLogin struct {
	digest
	network, forwarded netip.Prefix
}

// refusal records a wrong password.
type refusal struct {
	revision uint64 // at which it was wrong
	repeats  atomic.Int64
}

func newLogins(passwordCost int, revision func() uint64) *logins {
	slots := max(1, runtime.GOMAXPROCS(0)/2)
	work := math.Pow(2, float64(passwordCost-10)) // of one check, relative to the default cost
	return &logins{
		guesses:     rate.NewLimiter(rate.Every(guessInterval)*rate.Limit(float64(slots)/work), guessBurst),
		returning:   newFairQueue(slots),
		unknown:     newFairQueue(slots),
		slotTimeout: time.Second * time.Duration(max(1, work)),
		revision:    revision,
		key:         []byte(rand.Text()),
		checked:     lru.New(maxRemembered),
		right:       lru.New(maxRemembered),
		gaveUp:      lru.New(maxRemembered),
		wrong:       lru.New(maxRemembered),
		guessed:     lru.New(maxRemembered),
	}
}

// try calls check when it is the login's turn, and returns its error. A password that is known
// to be right or wrong needs no check.
func (l *logins) try(ctx context.Context, attempt login, check func() error) error {
	secret := l.digest(attempt)
	if refused := l.knownWrong(secret); refused != nil {
		select {
		case <-time.After(min(time.Duration(refused.repeats.Add(1))*repeatStep, maxRepeatDelay)):
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		}
		if l.knownWrong(secret) != nil { // unless it has been set in the meantime
			return rpctypes.ErrGRPCAuthFailed
		}
	}

	from := attempt.from
	id := rightLogin{secret, from.network, from.forwarded}
	queue := l.unknown
	_, wasRight := l.right.Get(id)
	if (wasRight || attempt.renewal) && l.knownRight(secret, attempt.stamp) {
		return nil
	}
	returning := func() bool {
		_, hasGuessed := l.guessed.Get(attempt.stamp)
		return wasRight || attempt.renewal && !hasGuessed
	}
	if returning() {
		queue = l.returning
	}
	_, isRetry := l.gaveUp.Get(secret)
	path := []string{from.network.String(), attempt.user, strconv.FormatBool(isRetry), from.forwarded.String(), from.connection}
	if err := queue.acquire(ctx, path...); err != nil {
		l.gaveUp.Add(secret, nil)
		return err
	}
	release := sync.OnceFunc(queue.release)
	if queue == l.returning && !returning() { // it has waited behind a guess for its user
		release()
		return l.try(ctx, attempt, check)
	}
	if l.knownWrong(secret) != nil { // another caller had it checked while this one waited
		release()
		return rpctypes.ErrGRPCAuthFailed
	}
	if l.knownRight(secret, attempt.stamp) {
		release()
		l.right.Add(id, nil)
		return nil
	}

	timeout := time.AfterFunc(l.slotTimeout, release)
	revision := l.revision()
	err := check()
	switch {
	case err == nil:
		l.checked.Add(secret, attempt.stamp)
		l.right.Add(id, nil)
	case errors.Is(err, rpctypes.ErrGRPCAuthFailed):
		l.right.Remove(id)
		l.wrong.Add(secret, &refusal{revision: revision})
		if attempt.renewal {
			l.guessed.Add(attempt.stamp, nil)
		}
		if queue == l.unknown {
			timeout.Reset(l.guesses.Reserve().Delay()) // keep the slot until another guess is allowed
			return err
		}
	}
	timeout.Stop()
	release()
	return err
}

// knownRight reports whether a password has passed a check while its user had this stamp.
func (l *logins) knownRight(secret digest, stamp string) bool {
	checked, ok := l.checked.Get(secret)
	return ok && checked == stamp
}

// knownWrong returns the refusal of a password, or nil if there is none since users last changed.
func (l *logins) knownWrong(secret digest) *refusal {
	found, _ := l.wrong.Get(secret)
	if refused, ok := found.(*refusal); ok && refused.revision == l.revision() {
		return refused
	}
	return nil
}

func (l *logins) digest(attempt login) digest {
	mac := hmac.New(sha256.New, l.key)
	fmt.Fprintf(mac, "%q%q", attempt.user, attempt.password)
	return digest(mac.Sum(nil))
}

// origin is where a request comes from. Anybody can claim to forward for somebody else, so that
// only subdivides the turns of the address and the user.
type origin struct {
	network    netip.Prefix // of the connection
	forwarded  netip.Prefix // of the HTTP API's caller, if any
	connection string
}

func originOf(ctx context.Context) (from origin) {
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil {
		from.connection = p.Addr.String()
		from.network = networkOf(from.connection)
	}
	if callers := metadata.ValueFromIncomingContext(ctx, forwardedFor); len(callers) > 0 {
		from.connection = callers[0]
		from.forwarded = networkOf(from.connection)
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
