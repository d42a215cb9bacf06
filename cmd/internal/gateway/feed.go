package gateway

import (
	"context"
	"errors"
	"sort"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/fencelock/fencelock/client"
	"github.com/fencelock/fencelock/cmd/internal/gateway/internal/auth"
	"github.com/fencelock/fencelock/internal/core"
	"github.com/fencelock/fencelock/internal/keys"
	"github.com/fencelock/fencelock/internal/wait"
)

const (
	maxFeeds = 256 // of a gateway; a member has one

	authCheckInterval = time.Second
)

// feed watches the locks below one prefix, and passes each event to the readers that want it. It
// keeps a copy of all claims there, so there must be few feeds, and readers do not choose them:
//
//   - A member has one feed for all locks, and reads it with its own credentials.
//   - A gateway has no user. It has a feed for the shortest prefix that a reader's user may read,
//     which all such users share, and reads it with the credentials of one of its readers.
//
// So a feed's permissions say nothing about a reader's. Those are checked for the reader's own
// prefix, when it subscribes and every authCheckInterval afterwards.
//
// The last reader to leave stops the feed's goroutines, and waits for them.
type feed struct {
	prefix      string
	credentials *auth.Renewable
	started     chan struct{} // closed once the watch has its revision, or has failed to get one
	stop        context.CancelCauseFunc
	work        sync.WaitGroup

	readers map[string]map[*reader]struct{} // by their prefixes; under feeds.mu
}

// feeds are the running feeds and the queues of their readers.
type feeds struct {
	maxFeeds  int
	maxQueued int

	mu      sync.Mutex
	running map[string]*feed     // by prefix
	readers map[*reader]struct{} // also those of feeds that have failed
	queued  int                  // bytes of memory in all queues
}

func newFeeds() *feeds {
	return &feeds{maxFeeds: maxFeeds, maxQueued: maxQueued, running: map[string]*feed{}, readers: map[*reader]struct{}{}}
}

// subscribe returns a reader that misses no change made from now on, or after its feed has started
// if that is later. The caller must unsubscribe it.
func (a *API) subscribe(ctx context.Context, prefix string) (*reader, error) {
	if err := core.Of(a.client).CheckRead(ctx, prefix); err != nil {
		return nil, err
	}
	shared, err := a.feedPrefix(ctx, prefix)
	if err != nil {
		return nil, err
	}
	s := a.feeds
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.running[shared]
	if f == nil {
		if len(s.running) >= s.maxFeeds {
			return nil, unavailable("this gateway is watching too many prefixes for other users: use a member or another gateway")
		}
		f = &feed{
			prefix:      shared,
			credentials: auth.NewRenewable(),
			started:     make(chan struct{}),
			readers:     map[string]map[*reader]struct{}{},
		}
		if a.asMember != nil {
			f.credentials.Renew(a.asMember(context.Background()))
		} else {
			f.credentials.Renew(ctx)
		}
		var running context.Context
		running, f.stop = context.WithCancelCause(f.credentials)
		s.running[shared] = f
		f.work.Go(func() { a.runFeed(running, f) })
	}
	r := &reader{feed: f, prefix: prefix, credentials: ctx, ready: make(chan struct{}, 1)}
	if f.readers[prefix] == nil {
		f.readers[prefix] = map[*reader]struct{}{}
	}
	f.readers[prefix][r] = struct{}{}
	s.readers[r] = struct{}{}
	return r, nil
}

// feedPrefix returns the prefix of the feed for a caller who may read the given one.
func (a *API) feedPrefix(ctx context.Context, prefix string) (string, error) {
	if a.asMember != nil {
		return "", nil
	}
	var wider []string // the shortest first; whoever may read one may read the later ones
	for n := range len(prefix) {
		if keys.CheckPrefix(prefix[:n]) == nil {
			wider = append(wider, prefix[:n])
		}
	}
	var failed error
	first := sort.Search(len(wider), func(i int) bool {
		if failed != nil {
			return false
		}
		err := core.Of(a.client).CheckRead(ctx, wider[i])
		if !errors.Is(err, rpctypes.ErrPermissionDenied) {
			failed = err
		}
		return err == nil
	})
	return append(wider, prefix)[first], failed
}

func (a *API) unsubscribe(r *reader) {
	s, f := a.feeds, r.feed
	s.mu.Lock()
	s.dequeue(r, len(r.queue))
	delete(s.readers, r)
	delete(f.readers[r.prefix], r)
	if len(f.readers[r.prefix]) == 0 {
		delete(f.readers, r.prefix)
	}
	last := len(f.readers) == 0
	if last {
		s.remove(f)
	}
	s.mu.Unlock()
	if last {
		f.stop(nil)
		f.work.Wait()
	}
}

// remove keeps new readers from joining f. The caller holds s.mu.
func (s *feeds) remove(f *feed) {
	if s.running[f.prefix] == f {
		delete(s.running, f.prefix)
	}
}

// runFeed serves a feed's readers until it is stopped or fails.
func (a *API) runFeed(ctx context.Context, f *feed) {
	started := sync.OnceFunc(func() { close(f.started) })
	defer started()
	f.stop(a.catch(func() error {
		if a.asMember == nil { // a member's credentials never end
			f.work.Go(func() { f.stop(a.catch(func() error { return a.maintainCredentials(ctx, f) })) })
		}
		events, err := a.client.StartWatch(ctx, f.prefix)
		if err != nil {
			return err
		}
		started()
		// A burst below one prefix must not end the streams of others, so a watch that has fallen
		// behind continues from the store's history. So does one whose user has lost the right to it.
		for err == nil || errors.Is(err, client.ErrFellBehind) || a.asMember == nil && auth.Refused(err) && a.renewCredentials(ctx, f) {
			for e, failed := range events {
				err = failed
				if err == nil {
					a.feeds.publish(f, e)
				}
			}
		}
		return err
	}))

	err := context.Cause(ctx)
	failure := &Failed{problemOf(err).Detail}
	if auth.Refused(err) {
		failure = &Failed{"the credentials of the shared watch are no longer valid: reconnect"}
	}
	a.feeds.mu.Lock()
	defer a.feeds.mu.Unlock()
	a.feeds.remove(f)
	for _, readers := range f.readers {
		for r := range readers {
			r.end(failure)
		}
	}
}

// maintainCredentials replaces a feed's credentials whenever they stop working, until ctx ends.
func (a *API) maintainCredentials(ctx context.Context, f *feed) error {
	for wait.Sleep(ctx, authCheckInterval) {
		if auth.Refused(core.Of(a.client).CheckRead(ctx, f.prefix)) {
			a.renewCredentials(ctx, f)
		}
	}
	return nil
}

// renewCredentials gives a feed the credentials of a reader that may read all of it, and reports whether there is one.
func (a *API) renewCredentials(ctx context.Context, f *feed) bool {
	var candidates []context.Context
	a.feeds.mu.Lock()
	for _, readers := range f.readers {
		for r := range readers {
			if r.failure == nil {
				candidates = append(candidates, r.credentials)
			}
		}
	}
	a.feeds.mu.Unlock()
	for _, credentials := range candidates {
		f.credentials.Renew(credentials)
		if !auth.Refused(core.Of(a.client).CheckRead(ctx, f.prefix)) {
			return ctx.Err() == nil
		}
	}
	return false
}

// checkReader drops a reader once its user may no longer read its prefix. It returns then, or when
// ctx ends. The checks also keep etcd's auth token from expiring.
func (a *API) checkReader(ctx context.Context, r *reader) {
	err := a.catch(func() error {
		for wait.Sleep(ctx, authCheckInterval) {
			if err := core.Of(a.client).CheckRead(ctx, r.prefix); auth.Refused(err) {
				return err
			}
		}
		return nil
	})
	if err == nil {
		return
	}
	failure := &Failed{a.problemFor(ctx, err).Detail}
	a.feeds.mu.Lock()
	defer a.feeds.mu.Unlock()
	a.feeds.drop(r, failure)
}
