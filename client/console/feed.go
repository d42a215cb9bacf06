package console

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/panics"
)

const (
	leastRest  = 300 * time.Millisecond // minimum pause between two scenes
	restFactor = 20                     // the pause is this many times as long as making the last scene took,
	mostRest   = 10 * time.Second       // but not longer than this
	sceneEvery = 2 * time.Second        // even if nothing happens: countdowns go on
	idleTime   = time.Minute            // a feed ends this long after its last viewer left

	sessionsMax = 500             // queried for each scene
	answerTime  = 5 * time.Second // for one request
)

// scene is the state of all locks at one moment. It never changes.
type scene struct {
	at    time.Time
	known time.Time // when the cluster last answered
	locks []lock    // sorted by name

	unchecked int                         // locks with waiters of whose holders some were not looked at
	waited    map[fencing.Token]time.Time // when claims that still exist were last seen waiting
}

// feedKey identifies a feed. Scenes take memory for each claim, so one feed makes them for all users
// who may read the same prefixes. Each user's feed passes them on, for as long as the user may.
type feedKey struct {
	user     string // empty: none
	prefixes string // quoted; empty: it is a user's feed
}

// feed has the latest scene for its viewers.
type feed struct {
	client *client.Client
	space  keys.Space

	mu      sync.Mutex
	now     *scene        // nil: there is none yet
	next    chan struct{} // closed when now is replaced
	looking int           // viewers waiting for the next scene
	used    time.Time     // when a viewer last waited
	over    error         // why the feed has ended; nil: it has not
}

// after waits until there is a scene that was not made at the time last, and returns it.
func (f *feed) after(ctx context.Context, last time.Time) (*scene, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.looking++
	defer func() { f.looking, f.used = f.looking-1, time.Now() }()
	for f.over == nil && (f.now == nil || f.now.at.Equal(last)) {
		next := f.next
		f.mu.Unlock()
		select {
		case <-next:
		case <-ctx.Done():
		}
		f.mu.Lock()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	return f.now, f.over
}

// publish replaces the current scene, or ends the feed if over is set.
func (f *feed) publish(s *scene, over error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.now, f.over = s, over
	close(f.next)
	f.next = make(chan struct{})
}

// errIdle ends a feed that has had no viewers for idleTime.
var errIdle = errors.New("nobody looks")

// endIfIdle ends the feed if it has no viewers, and reports whether it did.
func (f *feed) endIfIdle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.looking == 0 && time.Since(f.used) > idleTime {
		f.over = errIdle
	}
	return f.over != nil
}

// isOver reports whether the feed has ended.
func (f *feed) isOver() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.over != nil
}

// relay passes scenes on to a user's feed until ctx ends, there are no more viewers, or the cluster
// denies the user access. It returns the reason.
func (s *Console) relay(ctx context.Context, f *feed, user string) error {
	prefixes, err := f.readable(ctx, user)
	if err == nil {
		err = f.checkRights(ctx, prefixes)
	}
	if err != nil {
		return err
	}
	key := feedKey{prefixes: fmt.Sprintf("%q", prefixes)}
	var shown time.Time
	for ctx.Err() == nil {
		if f.endIfIdle() {
			return errIdle
		}
		source, own := s.feed(ctx, key, func(ctx context.Context, source *feed) error { return source.run(ctx, prefixes) })
		now, err := source.after(ctx, shown)
		if err != nil && own {
			return err
		}
		if err := f.checkRights(ctx, prefixes); refused(err) {
			return err
		}
		if err == nil { // otherwise it may have had the login of another user: try this one's
			shown = now.at
			f.publish(now, nil)
		}
	}
	return ctx.Err()
}

// checkRights returns nil if the user may read everything in a scene of these prefixes.
func (f *feed) checkRights(ctx context.Context, prefixes []string) error {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	for _, prefix := range prefixes {
		if err := f.client.CheckRead(ctx, prefix); err != nil {
			return err
		}
		if err := f.client.CheckReadSemaphores(ctx, prefix); err != nil {
			return err
		}
	}
	return nil
}

// refused reports whether err means that a login is not valid, or lacks a right.
func refused(err error) bool { return errors.Is(err, rpctypes.ErrPermissionDenied) || wantsLogin(err) }

// run makes scenes until ctx ends, there are no more viewers, or the cluster denies
// access. It returns the reason.
func (f *feed) run(ctx context.Context, prefixes []string) error {
	ctx, fail := context.WithCancelCause(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer fail(nil)
	var views []*client.View
	for _, prefix := range prefixes {
		view := f.client.View(prefix)
		views = append(views, view)
		following.Go(func() { fail(panics.Catch(func() error { return view.Follow(ctx) })) })
		select {
		case <-view.Changed(): // the view is complete
		case <-ctx.Done():
		}
	}
	last := &scene{}
	for ctx.Err() == nil {
		if f.endIfIdle() {
			return errIdle
		}
		s := &scene{at: time.Now(), known: time.Now()}
		var fault error
		for i, view := range views {
			for _, info := range view.Locks() {
				s.locks = append(s.locks, lock{Name: info.Name, Holders: info.Holders, Waiters: info.Waiters})
			}
			if fault == nil {
				fault = f.client.CheckRead(ctx, prefixes[i])
			}
			if fault == nil {
				fault = f.addPermits(ctx, s, prefixes[i])
			}
		}
		if refused(fault) {
			return fault
		}
		if fault != nil {
			s.known = last.known
		}
		slices.SortStableFunc(s.locks, func(a, b lock) int { return strings.Compare(a.Name, b.Name) })
		s.finish(f.sessions(ctx, s), last.waited)
		last = s
		f.publish(s, nil)
		outcome.Pause(ctx, min(max(leastRest, restFactor*time.Since(s.at)), mostRest))
		select {
		case <-views[0].Changed():
		case <-time.After(sceneEvery):
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// readable returns the prefixes of the lock names that a user may read.
func (f *feed) readable(ctx context.Context, name string) (prefixes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	etcd := f.client.Etcd()
	err = f.client.CheckRead(ctx, "")
	if name == "" || !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return []string{""}, err
	}
	user, denied := etcd.UserGet(ctx, name)
	for i := 0; denied == nil && i < len(user.Roles); i++ {
		var role *clientv3.AuthRoleGetResponse
		if role, denied = etcd.RoleGet(ctx, user.Roles[i]); denied != nil {
			break
		}
		for _, right := range role.Perm {
			prefix, ok := f.space.PrefixOf(keys.Range{From: string(right.Key), To: string(right.RangeEnd)})
			if ok && right.PermType != clientv3.PermWrite {
				prefixes, err = append(prefixes, prefix), nil
			}
		}
	}
	return outermost(prefixes), errors.Join(err, denied)
}

// outermost drops prefixes that lie within another one: several roles may allow the same.
func outermost(prefixes []string) (list []string) {
	for _, p := range slices.Sorted(slices.Values(prefixes)) {
		if n := len(list); n == 0 || !strings.HasPrefix(p, list[n-1]) {
			list = append(list, p)
		}
	}
	return list
}

// addPermits adds the semaphores below a prefix. The feed also notices outages by its
// errors.
func (f *feed) addPermits(ctx context.Context, s *scene, prefix string) error {
	found, err := f.client.Semaphores(ctx, prefix)
	for _, info := range found {
		s.locks = append(s.locks, lock{Name: info.Name, Limit: info.Limit, Semaphore: true, Holders: info.Holders, Waiters: info.Waiters})
	}
	return err
}

// sessions returns up to sessionsMax sessions of holders, by lease. Locks with waiters come
// first.
func (f *feed) sessions(ctx context.Context, s *scene) map[int64]diagnose.Session {
	var holders []client.Claim
	seen := map[int64]bool{}
	for _, waited := range []bool{true, false} {
		for _, l := range s.locks {
			for _, c := range l.Holders {
				if len(holders) < sessionsMax && len(l.Waiters) > 0 == waited && !seen[c.Lease] {
					seen[c.Lease] = true
					holders = append(holders, c)
				}
			}
		}
	}
	return diagnose.Sessions(ctx, f.client, holders, nil)
}
