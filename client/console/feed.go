package console

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/client/claims"
	"github.com/fencelock/fencelock/client/diagnose"
	"github.com/fencelock/fencelock/client/queue"
	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/keys"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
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

// feed makes scenes for all viewers with the same rights.
type feed struct {
	client *client.Client
	space  keys.Space
	user   string // the user with these rights; empty: none

	mu      sync.Mutex
	now     *scene        // nil: there is none yet
	next    chan struct{} // closed when now is replaced
	looking int           // viewers waiting for the next scene
	used    time.Time     // when a viewer last waited
	over    error         // why the feed has ended; nil: it has not
}

// after waits until there is a scene other than last, and returns it.
func (f *feed) after(ctx context.Context, last *scene) (*scene, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.looking++
	defer func() { f.looking, f.used = f.looking-1, time.Now() }()
	for f.over == nil && f.now == last {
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

// publish replaces the current scene, or ends the feed if over is set. It returns false
// if the feed has ended, which also happens when it has no viewers.
func (f *feed) publish(s *scene, over error) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if over == nil && f.looking == 0 && time.Since(f.used) > idleTime {
		over = errors.New("nobody looks")
	}
	if f.now, f.over = s, over; over != nil {
		f.now = nil // which may be large
	}
	close(f.next)
	f.next = make(chan struct{})
	return over == nil
}

// isOver reports whether the feed has ended.
func (f *feed) isOver() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.over != nil
}

// run makes scenes until ctx ends, there are no more viewers, or the cluster denies
// access.
func (f *feed) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	prefixes, err := f.readable(ctx)
	if err != nil {
		f.publish(nil, err)
		return
	}
	refused := make(chan error, len(prefixes))
	var views []*client.View
	for _, prefix := range prefixes {
		view := f.client.View(prefix)
		views = append(views, view)
		go func() { refused <- view.Follow(ctx) }()
		select {
		case <-view.Changed(): // the view is complete
		case err = <-refused:
		}
	}
	var last scene
	for err == nil {
		s := &scene{at: time.Now(), known: time.Now()}
		var fault error
		for i, view := range views {
			for _, info := range view.Locks() {
				s.locks = append(s.locks, lock{Name: info.Name, Holders: info.Holders, Waiters: info.Waiters})
			}
			if fault == nil {
				fault = f.addPermits(ctx, s, prefixes[i])
			}
		}
		if errors.Is(fault, rpctypes.ErrPermissionDenied) || wantsLogin(fault) {
			err = fault
			break
		} else if fault != nil {
			s.known = last.known
		}
		slices.SortStableFunc(s.locks, func(a, b lock) int { return strings.Compare(a.Name, b.Name) })
		s.finish(f.sessions(ctx, s), last.waited)
		last = *s
		if !f.publish(s, nil) {
			return
		}
		outcome.Pause(ctx, min(max(leastRest, restFactor*time.Since(s.at)), mostRest))
		select {
		case <-views[0].Changed():
		case <-time.After(sceneEvery):
		case err = <-refused:
		}
	}
	f.publish(nil, err)
}

// readable returns the prefixes of the lock names that the user may read.
func (f *feed) readable(ctx context.Context) (prefixes []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	etcd, all := f.client.Etcd(), f.space.Locks("")
	_, err = etcd.Get(ctx, all, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if f.user == "" || !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return []string{""}, err
	}
	user, denied := etcd.UserGet(ctx, f.user)
	for i := 0; denied == nil && i < len(user.Roles); i++ {
		var role *clientv3.AuthRoleGetResponse
		if role, denied = etcd.RoleGet(ctx, user.Roles[i]); denied != nil {
			break
		}
		for _, right := range role.Perm {
			prefix, ok := strings.CutPrefix(string(right.Key), all)
			if ok && right.PermType != clientv3.PermWrite && string(right.RangeEnd) == clientv3.GetPrefixRangeEnd(string(right.Key)) {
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
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	resp, err := f.client.Etcd().Get(ctx, f.space.Semaphores()+prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	limits, taken := map[string]int{}, map[string][]client.Claim{}
	for _, found := range resp.Kvs {
		if name, limit, ok := f.space.SemaphoreOf(string(found.Key)); ok && limit {
			limits[name], _ = keys.ParseLimit(found.Value) // an invalid limit admits nobody
		} else if ok {
			taken[name] = append(taken[name], claims.Read(name, found))
		}
	}
	for name, all := range taken {
		queue.Sort(all)
		n := min(limits[name], len(all))
		s.locks = append(s.locks, lock{Name: name, Limit: limits[name], Semaphore: true, Holders: all[:n], Waiters: all[n:]})
	}
	return nil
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
