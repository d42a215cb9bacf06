package httpapi

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/fencing/kv/outcome"
	"github.com/fencelock/fencelock/fencing/panics"
)

const (
	maxLag    = 4 << 20  // bytes by which a reader may fall behind: about 30,000 events
	chunkSize = 32 << 10 // bytes that a reader takes at a time, plus the rest of the last event
	maxFeeds  = 1000     // different prefixes for one user

	checkRightsEvery = time.Second
)

// fellBehind is the last event for a reader that has missed some.
var fellBehind = &Failed{"this reader fell behind, and has missed events: connect again, read faster, or give a longer prefix"}

// feed watches the locks below one prefix for all readers that are the same user. It encodes
// each event once, into a log that the readers copy at their own pace. It never waits for
// them: the log keeps what the slowest one still needs, but at most maxLag bytes.
//
// The watch has the credentials of the first reader. etcd checks them only when it begins, so
// each further reader's are checked when it subscribes, and the feed's own regularly. That also
// keeps etcd's auth token from expiring, for which an open watch does not count as activity.
//
// The last reader to leave stops the feed's goroutines, and waits for them.
type feed struct {
	login  feedLogin
	prefix string
	stop   context.CancelCauseFunc
	work   sync.WaitGroup

	started chan struct{} // closed once the watch has its revision, or has failed to get one

	mu      sync.Mutex
	readers map[*reader]struct{}
	log     []byte        // whole events
	start   int64         // the position of log[0] among all bytes ever appended
	trimAt  int64         // the position at which to trim the log again
	grown   chan struct{} // closed when the log grows or the feed fails; nil if nobody waits
	failure *Failed       // why no more events will come
}

// feedLogin identifies callers with the same rights.
type feedLogin struct {
	user     string
	password bool // a changed password does not affect the owner of a certificate
}

// feeds are the running feeds, by user and prefix. Its mutex is locked before a feed's.
type feeds struct {
	mu      sync.Mutex
	running map[feedLogin]map[string]*feed
}

// reader is one caller's position in a feed.
type reader struct {
	feed     *feed
	position int64  // under feed.mu
	chunk    []byte // a copy, so that a blocked write does not keep the log
}

// subscribe returns a reader that misses no change made from now on, or after its feed has started
// if that is later. The caller must unsubscribe it.
func (a *API) subscribe(ctx context.Context, prefix string) (*reader, error) {
	if err := a.client.CheckRead(ctx, prefix); err != nil {
		return nil, err
	}
	who := callerOf(ctx)
	login := feedLogin{who.user, who.password}
	if who.password && who.token == "" { // the cluster has no users, so the name was not checked
		login = feedLogin{}
	}
	a.feeds.mu.Lock()
	defer a.feeds.mu.Unlock()
	if a.feeds.running == nil {
		a.feeds.running = map[feedLogin]map[string]*feed{}
	}
	if a.feeds.running[login] == nil {
		a.feeds.running[login] = map[string]*feed{}
	}
	f := a.feeds.running[login][prefix]
	if f == nil {
		if len(a.feeds.running[login]) == maxFeeds {
			return nil, unavailable("this user already watches too many prefixes here: watch a shorter one, or ask another member")
		}
		f = &feed{login: login, prefix: prefix, started: make(chan struct{}), readers: map[*reader]struct{}{}}
		a.feeds.running[login][prefix] = f
		ctx, f.stop = context.WithCancelCause(context.WithoutCancel(ctx))
		defer f.work.Go(func() { a.runFeed(ctx, f) }) // after the reader is added, so that it misses nothing
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	r := &reader{feed: f, position: f.end()}
	f.readers[r] = struct{}{}
	return r, nil
}

func (a *API) unsubscribe(r *reader) {
	f := r.feed
	a.feeds.mu.Lock()
	f.mu.Lock()
	delete(f.readers, r)
	last := len(f.readers) == 0
	f.mu.Unlock()
	if last {
		a.feeds.remove(f)
	}
	a.feeds.mu.Unlock()
	if last {
		f.stop(nil)
		f.work.Wait()
	}
}

// remove keeps new readers from joining f. The caller holds s.mu.
func (s *feeds) remove(f *feed) {
	if s.running[f.login][f.prefix] == f {
		delete(s.running[f.login], f.prefix)
	}
	if len(s.running[f.login]) == 0 {
		delete(s.running, f.login)
	}
}

// runFeed fills a feed until it is stopped or fails.
func (a *API) runFeed(ctx context.Context, f *feed) {
	started := sync.OnceFunc(func() { close(f.started) })
	defer started()
	f.work.Go(func() { f.stop(panics.Catch(func() error { return a.keepRights(ctx, f.prefix) })) })
	f.stop(panics.Catch(func() error {
		events, err := a.client.StartWatch(ctx, f.prefix)
		if err != nil {
			return err
		}
		started()
		for e, err := range events {
			if err != nil {
				return err
			}
			f.append(e)
		}
		return nil
	}))
	a.feeds.mu.Lock()
	a.feeds.remove(f)
	a.feeds.mu.Unlock()

	err := context.Cause(ctx)
	a.logPanic(err)
	failure := fellBehind
	if !errors.Is(err, client.ErrFellBehind) {
		failure = &Failed{a.answer(ctx, err).Detail}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failure = failure
	f.wake()
}

// keepRights returns when the user may no longer read the locks below prefix, or ctx ends.
func (a *API) keepRights(ctx context.Context, prefix string) error {
	for outcome.Pause(ctx, checkRightsEvery) {
		if err := a.client.CheckRead(ctx, prefix); denied(err) || errors.Is(err, rpctypes.ErrPermissionDenied) {
			return err
		}
	}
	return nil
}

// append adds an event to the log.
func (f *feed) append(e client.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.log = appendEvent(f.log, e.Revision, "change", Change{string(e.Kind), e.Claim.Lock, e.Claim.Token, e.Claim.Owner})
	f.wake()
	if f.end() < f.trimAt {
		return
	}
	keep := f.end()
	for r := range f.readers {
		if r.position >= f.start && f.end()-r.position <= maxLag {
			keep = min(keep, r.position)
		}
	}
	f.log, f.start = f.log[keep-f.start:], keep
	f.trimAt = f.end() + chunkSize
}

// end returns the offset just past the last event. The caller holds f.mu.
func (f *feed) end() int64 { return f.start + int64(len(f.log)) }

// wake wakes the readers that have caught up. The caller holds f.mu.
func (f *feed) wake() {
	if f.grown != nil {
		close(f.grown)
		f.grown = nil
	}
}

// next returns the next events, which are valid until the next call. If the reader has
// caught up with them, more is closed when there is something new. If there are no events and
// none will come, next returns why.
func (r *reader) next() (events []byte, more <-chan struct{}, failure *Failed) {
	f := r.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.position < f.start {
		return nil, nil, fellBehind
	}
	events = f.log[r.position-f.start:]
	if len(events) == 0 && f.failure != nil {
		return nil, nil, f.failure
	}
	if len(events) > chunkSize {
		const separator = "\n\n"
		from := chunkSize - len(separator)
		events = events[:from+bytes.Index(events[from:], []byte(separator))+len(separator)]
	}
	r.chunk = append(r.chunk[:0], events...)
	r.position += int64(len(events))
	if r.position == f.end() {
		if f.grown == nil {
			f.grown = make(chan struct{})
		}
		more = f.grown
	}
	return r.chunk, more, nil
}
